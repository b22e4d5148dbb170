package dev.fencelock.spring.fence;

import com.mongodb.MongoCommandException;
import com.mongodb.MongoException;
import com.mongodb.client.MongoDatabase;
import dev.fencelock.jdbc.Fence;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.commons.logging.LogFactory;
import org.bson.BsonDocument;
import org.springframework.data.mongodb.MongoDatabaseFactory;
import org.springframework.data.mongodb.MongoDatabaseUtils;
import org.springframework.transaction.support.ResourceHolderSupport;

/** Runs the fence's commands in a MongoDB transaction. This class needs Spring Data MongoDB. */
final class MongoSession implements Fence.Session {
    /** The databases of each factory in which fencelock has tried to create the collection. */
    private static final Map<MongoDatabaseFactory, Set<String>> PREPARED =
            Collections.synchronizedMap(new WeakHashMap<>());

    /** Spring's view of the database, which adds the session to each command. */
    private final MongoDatabase database;

    private MongoSession(MongoDatabase database) {
        this.database = database;
    }

    static List<BoundSession> findAll(Map<Object, Object> resources) {
        List<BoundSession> found = new ArrayList<>();
        for (Map.Entry<Object, Object> resource : resources.entrySet()) {
            if (resource.getKey() instanceof MongoDatabaseFactory factory) {
                ResourceHolderSupport holder = (ResourceHolderSupport) resource.getValue();
                MongoDatabase database = MongoDatabaseUtils.getDatabase(factory);
                createCollectionOnce(factory, database.getName());
                found.add(new BoundSession(factory, holder, database.getName(), new MongoSession(database)));
            }
        }
        return found;
    }

    /** Creates the collection outside the session. If two transactions created it, only one could commit. */
    private static void createCollectionOnce(MongoDatabaseFactory factory, String database) {
        Set<String> prepared = PREPARED.computeIfAbsent(factory, _ -> ConcurrentHashMap.newKeySet());
        if (prepared.contains(database)) {
            return;
        }
        try {
            factory.getMongoDatabase().createCollection("fencelock_fence");
        } catch (MongoCommandException existsOrForbidden) {
            LogFactory.getLog(MongoSession.class).debug("fencelock_fence was not created", existsOrForbidden);
        }
        prepared.add(database);
    }

    @Override
    public String database() {
        return "mongodb";
    }

    @Override
    public String execute(String command, String[] values) throws SQLException {
        try {
            BsonDocument reply = database.runCommand(BsonDocument.parse(command), BsonDocument.class);
            return reply.getDocument("value").getString("fencelock").getValue();
        } catch (MongoException error) {
            throw new SQLException(error.getMessage(), null, error.getCode(), error);
        }
    }
}
