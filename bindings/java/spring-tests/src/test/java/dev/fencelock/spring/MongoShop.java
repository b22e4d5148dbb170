package dev.fencelock.spring;

import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import com.mongodb.client.MongoDatabase;
import java.util.UUID;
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

    final String name = "t_" + UUID.randomUUID().toString().replace("-", "");

    /** The connection string, without fencelock's own options. */
    final String url;

    final MongoClient client;
    final MongoDatabase database;

    /** Creates the database on {@code mongodb} or {@code mongodb_standalone}, with one unit in stock. */
    MongoShop(String server) {
        url = Database.serverUrl(server).replaceAll("&?fl\\.[^&]*", "");
        client = MongoClients.create(url);
        database = client.getDatabase(name);
        database.createCollection("sale");
        reset();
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

    /** Sells a unit if the stock that was read has one, and returns whether it did. */
    static boolean sell(MongoOperations mongo, int stock) {
        if (stock > 0) {
            mongo.save(new Document("_id", 1).append("stock", stock - 1), "product");
            mongo.insert(new Document(), "sale");
        }
        return stock > 0;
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
