package dev.fencelock.spring;

import com.mongodb.client.ClientSession;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoCollection;
import com.mongodb.client.MongoDatabase;
import com.mongodb.client.MongoIterable;
import dev.fencelock.Fence;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.UnfencedException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.List;
import java.util.regex.Pattern;
import org.bson.BsonDocument;
import org.bson.codecs.configuration.CodecRegistry;
import org.bson.conversions.Bson;
import org.springframework.aop.framework.ProxyFactory;

/**
 * Wraps a MongoDB client, and the databases, collections and queries that it leads to. Outside a
 * lock, a wrapper only passes each call on. Under a lock, these rules hold:
 *
 * <ul>
 *   <li>An operation needs a transaction, in which {@link FencedMongoSession} raises the fence.
 *   <li>A lock that others can share allows only reads, and needs no transaction.
 *   <li>Listing or creating collections and indexes is always allowed, because it changes no document.
 * </ul>
 */
final class FencedMongo extends MongoProxy {
    private static final Pattern SCHEMA_OPERATIONS =
            Pattern.compile("list.*|createCollection|createIndex(es)?");
    private static final Pattern READS =
            Pattern.compile("find|countDocuments|estimatedDocumentCount|distinct|watch");

    /** The name of the bean that the user can list in {@code fencelock.unfenced}. */
    private final String bean;

    /** The client, or null if the bean is only a database or a collection. */
    private final MongoClient client;

    /** The operation that the target runs if it's a query, or else null. */
    private final Operation query;

    private FencedMongo(Object target, String bean, MongoClient client, Operation query) {
        super(target);
        this.bean = bean;
        this.client = client;
        this.query = query;
    }

    private FencedMongo(Object target, String bean) {
        this(target, bean, target instanceof MongoClient ? (MongoClient) target : null, null);
    }

    static boolean isDriverObject(Object bean) {
        return bean instanceof MongoClient
                || bean instanceof MongoDatabase
                || bean instanceof MongoCollection;
    }

    /** Wraps a client, a database or a collection. A wrapper is returned as it is. */
    static Object wrap(Object target, String bean) {
        return handlerOf(target) == null ? new FencedMongo(target, bean).newProxy() : target;
    }

    /**
     * Wraps a bean in one of Spring's proxies, whose target other code can find. The proxy keeps a
     * class of the application, which may inject that class.
     */
    static Object wrapBean(Object target, String bean) {
        if (handlerOf(target) != null) {
            return target;
        }
        Class<?> type = target.getClass();
        boolean isOwnClass = !type.getName().startsWith("com.mongodb.");
        ProxyFactory factory = new ProxyFactory(target);
        factory.setProxyTargetClass(isOwnClass && !Modifier.isFinal(type.getModifiers()));
        factory.addAdvice(new FencedMongo(target, bean));
        return factory.getProxy();
    }

    @Override
    Object handle(Method method, Object[] arguments) throws Throwable {
        Operation operation = query;
        if (query == null && isOperation(method.getName())) {
            operation = new Operation(method.getName(), arguments);
        }
        Class<?> type = method.getReturnType();
        // A query only runs when you ask for its results.
        boolean isDeferred = MongoIterable.class.isAssignableFrom(type);
        if (operation != null && !isDeferred) {
            operation.check();
        }
        Object result = passOn(method, arguments);
        if (result == null || handlerOf(result) != null) {
            return result;
        } else if (type == ClientSession.class) {
            return new FencedMongoSession((ClientSession) result, client).newProxy();
        } else if (isDeferred) {
            return operation == null ? result : new FencedMongo(result, bean, client, operation).newProxy();
        }
        // Since driver 5.2, a client's `with` methods return a MongoCluster.
        boolean leadsToOperations =
                type == MongoDatabase.class
                        || type == MongoCollection.class
                        || type.getName().equals("com.mongodb.client.MongoCluster");
        return leadsToOperations ? new FencedMongo(result, bean, client, null).newProxy() : result;
    }

    /** Counts each unknown method of a database or collection as an operation, to be safe. */
    private boolean isOperation(String method) {
        if (target instanceof MongoDatabase || target instanceof MongoCollection) {
            return !method.startsWith("get") && !method.startsWith("with");
        }
        return method.equals("bulkWrite");
    }

    /** One call that sends a command. */
    private final class Operation {
        private final String name;
        private final Object[] arguments;

        Operation(String name, Object[] arguments) {
            this.name = name;
            this.arguments = arguments;
        }

        /** Applies the rules of the thread's locks, right before the command. */
        void check() {
            FencedMongoSession session = arguments.length == 0 ? null : FencedMongoSession.of(arguments[0]);
            boolean isInTransaction = session != null && session.isInTransaction();
            List<Fence> fences = Fence.ofThisThread();
            for (Fence fence : fences) {
                if (!SCHEMA_OPERATIONS.matcher(name).matches()) {
                    checkAllowed(fence, isInTransaction);
                }
            }
            if (isInTransaction) {
                session.beforeOperation(fences, database());
            }
        }

        private void checkAllowed(Fence fence, boolean isInTransaction) {
            String lock = "lock \"" + fence.lock().name() + "\": ";
            if (fence.isShared()) {
                if (!isRead()) {
                    throw new InvalidArgumentException(
                            lock + "others can have it at the same time, so it can't protect MongoDB's "
                                    + name + ". Use an exclusive lock, or @Locked(fence = false)");
                }
            } else if (database() == null) {
                throw new UnfencedException(
                        lock + "a client's " + name + " can't be fenced, because it spans databases. Call "
                                + name + " on each collection");
            } else if (!isInTransaction) {
                throw new UnfencedException(
                        lock + "MongoDB's " + name + " on \"" + namespace() + "\" has no transaction, so it"
                                + " can't be fenced. Use @Transactional with a MongoTransactionManager on the"
                                + " template's factory, or pass a transaction's session to the driver. To lock"
                                + " without a fence, use @Locked(fence = false). If this data needs no fence,"
                                + " add \"" + bean + "\" to fencelock.unfenced");
            }
        }

        private boolean isRead() {
            if (!name.equals("aggregate")) {
                return READS.matcher(name).matches();
            }
            CodecRegistry codecs =
                    target instanceof MongoDatabase
                            ? ((MongoDatabase) target).getCodecRegistry()
                            : ((MongoCollection<?>) target).getCodecRegistry();
            List<?> pipeline = (List<?>) arguments[arguments[0] instanceof ClientSession ? 1 : 0];
            return pipeline.stream()
                    .map(stage -> ((Bson) stage).toBsonDocument(BsonDocument.class, codecs))
                    .noneMatch(stage -> stage.containsKey("$out") || stage.containsKey("$merge"));
        }

        /** Returns the name of the database, or null for an operation of the client. */
        private String database() {
            if (target instanceof MongoCollection) {
                return ((MongoCollection<?>) target).getNamespace().getDatabaseName();
            }
            return target instanceof MongoDatabase ? ((MongoDatabase) target).getName() : null;
        }

        private String namespace() {
            return target instanceof MongoCollection
                    ? ((MongoCollection<?>) target).getNamespace().getFullName()
                    : database();
        }
    }
}
