package dev.fencelock.spring;

import com.mongodb.ConnectionString;
import com.mongodb.MongoClientSettings;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import com.mongodb.client.MongoDatabase;
import com.mongodb.event.CommandFailedEvent;
import com.mongodb.event.CommandListener;
import com.mongodb.event.CommandStartedEvent;
import com.mongodb.event.CommandSucceededEvent;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import org.bson.BsonDocument;
import org.bson.Document;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.mongodb.MongoDatabaseFactory;
import org.springframework.data.mongodb.MongoTransactionManager;
import org.springframework.data.mongodb.core.MongoOperations;

/**
 * A new MongoDB database with the collections {@code product} and {@code sale}. The methods use a
 * client that no application knows.
 */
final class MongoShop implements AutoCloseable {
    @Configuration(proxyBeanMethods = false)
    static class Manager {
        @Bean
        MongoTransactionManager transactionManager(MongoDatabaseFactory factory) {
            return new MongoTransactionManager(factory);
        }
    }

    /** Gives the application a client, and records its commands. */
    static class Commands implements CommandListener {
        final List<String> names = new CopyOnWriteArrayList<>();
        final AtomicInteger conflicts = new AtomicInteger();

        /** The session of the last command. */
        volatile BsonDocument session;

        @Bean
        MongoClient mongo() {
            MongoClientSettings.Builder settings = MongoClientSettings.builder().addCommandListener(this);
            ConnectionString url = new ConnectionString(urlOf("mongodb"));
            return MongoClients.create(settings.applyConnectionString(url).build());
        }

        @Override
        public void commandStarted(CommandStartedEvent event) {
            names.add(event.getCommandName());
            session = event.getCommand().getDocument("lsid", new BsonDocument()).clone();
        }

        @Override
        public void commandSucceeded(CommandSucceededEvent event) {}

        @Override
        public void commandFailed(CommandFailedEvent event) {
            conflicts.addAndGet(event.getThrowable().getMessage().contains("WriteConflict") ? 1 : 0);
        }
    }

    final String name = "t_" + UUID.randomUUID().toString().replace("-", "");

    final String url;

    final MongoClient client;
    final MongoDatabase database;

    /** Creates the database on {@code mongodb} or {@code mongodb_standalone}, with one unit in stock. */
    MongoShop(String server) {
        url = urlOf(server);
        client = MongoClients.create(url);
        database = client.getDatabase(name);
        database.createCollection("sale");
        reset();
    }

    /** Returns the connection string of a server, without fencelock's own options. */
    private static String urlOf(String server) {
        return Database.serverUrl(server).replaceAll("&?fl\\.[^&]*", "");
    }

    /** Prepares an application with Boot's defaults, which include no transaction manager. */
    App app() {
        String prefix = App.BOOT < 4 ? "spring.data.mongodb." : "spring.mongodb.";
        return new App()
                .with(App.MONGODB)
                .set(prefix + "uri=" + url, prefix + "database=" + name, "fencelock.url=memory:" + name);
    }

    /** Leaves one unit in stock, and deletes the sales and the fences. */
    void reset() {
        for (String collection : new String[] {"product", "sale", "fencelock_fence"}) {
            database.getCollection(collection).deleteMany(new Document());
        }
        database.getCollection("product").insertOne(new Document("_id", 1).append("stock", 1));
    }

    int stock() {
        return database.getCollection("product").find().first().getInteger("stock");
    }

    long sold() {
        return database.getCollection("sale").countDocuments();
    }

    long fences() {
        return database.getCollection("fencelock_fence").countDocuments();
    }

    static int stock(MongoOperations mongo) {
        return mongo.findById(1, Document.class, "product").getInteger("stock");
    }

    /** Sells a unit if the stock that was read has one. */
    static void sell(MongoOperations mongo, int stock) {
        if (stock > 0) {
            mongo.save(new Document("_id", 1).append("stock", stock - 1), "product");
            mongo.insert(new Document(), "sale");
        }
    }

    static void buy(MongoOperations mongo) {
        int stock = stock(mongo);
        Race.pause();
        sell(mongo, stock);
    }

    @Override
    public void close() {
        database.drop();
        client.close();
    }
}
