/**
 * fencelock for Spring Boot: a lock around your transactions.
 *
 * <p>Begin with {@link dev.fencelock.spring.Locked}.
 */
package dev.fencelock.spring;

// A map for readers of the code.
//
// The path of a call
//   LockedInterceptor   handles a method with @Locked, which LockedPointcut has found
//   LockedMethod        parses the annotation into NameTemplates and LockSettings; NameValues formats their values
//   Locks               acquires the lock, and puts the thread under its Fence
//   LockedCall          ties the lock to the transaction, and releases the lock after the commit
//   EndedTransaction    gives a call from a transaction listener a transaction of its own
//
// The fence on JDBC
//   DatabaseBeans       sees each new bean, and knows which ones are fenced or in fencelock.unfenced
//   DataSourceProxy     wraps each connection in a dev.fencelock.FencedConnection, which has the rules
//
// The fence on MongoDB
//   MongoBeans          wraps each client; MongoFactories finds the clients inside Spring Data
//   FencedMongo         checks each operation; MongoProxy is its base class
//   FencedMongoSession  raises and verifies the fence in each transaction
//
// ORMs, which remember values from before the lock
//   OrmScope            runs around the body, and refreshes each older HibernateSession
//   HibernateMerges     rejects the merge of an entity that may be older than the lock
//   OrmBeans            ensures that shared caches are bypassed, by HibernateCaches and MyBatisSessions
//
// The checks at the start
//   LockedBeans         reports each @Locked that wouldn't work, with SelfCalls and DeferredWork
//   HiddenDatabases     finds the beans that reach a database without a fence
//   StarterGuard        rejects an old Spring Boot, and a context without the auto-configuration
//
// Settings and beans
//   FencelockAutoConfiguration  declares the beans, from FencelockProperties
//   ClientFactory               chooses the Backend; RedisBackend and MongoBackend copy it from a bean
//   Certificates                copies that bean's TLS settings for a PemFile, or throws UnusableSetting
//   ClientCloser                closes the client after the last running method
//   FenceTableInitializer       creates the table fencelock_fence
//   IntegrationConfigurations   adds metrics, a LockRegistry and ShedLock's FencelockLockProvider
//   HealthRegistrar             adds the health indicator
//
// Libraries and Reflection let one jar work with optional libraries, and with all their versions.
