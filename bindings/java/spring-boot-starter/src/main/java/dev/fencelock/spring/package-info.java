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
//   LockedCall          acquires the lock, and ties it to the SpringTransaction in which the body runs
//   EndedTransaction    gives a call from a transaction listener a transaction of its own
//   fence/              writes and verifies the fence, if the method asks for one
//
// The start
//   FencelockAutoConfiguration  declares the advisors; autoconfigure/ has the client and the properties
//   LockedBeans                 reports each @Locked that wouldn't work
//   StarterGuard                rejects an old Spring Boot, and a context without the auto-configuration
