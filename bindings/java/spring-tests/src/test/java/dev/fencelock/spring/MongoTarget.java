package dev.fencelock.spring;

import dev.fencelock.spring.MongoShop.Commands;
import dev.fencelock.spring.ScenarioTest.Buyer;
import org.bson.Document;
import org.springframework.data.mongodb.MongoDatabaseUtils;
import org.springframework.data.mongodb.core.MongoTemplate;

/** The scenarios' target for {@code MongoTemplate} with a {@code MongoTransactionManager}. */
final class MongoTarget implements ScenarioTest.Target {
    private final MongoShop shop = new MongoShop("mongodb");
    private final App app = shop.app()
            .beans(Commands.class, MongoShop.Manager.class, Buyer.class)
            .start();
    private final MongoTemplate mongo = app.bean(MongoTemplate.class);

    @Override
    public App app() {
        return app;
    }

    @Override
    public int read() {
        return MongoShop.stock(mongo);
    }

    @Override
    public void sell(int stockLeft) {
        MongoShop.sell(mongo, stockLeft + 1);
    }

    @Override
    public void fail() {
        mongo.insert(new Document("_id", 1), "product");
    }

    @Override
    public void commit() {
        // Spring doesn't hand out its session, so only a command can commit.
        MongoDatabaseUtils.getDatabase("admin", mongo.getMongoDatabaseFactory())
                .runCommand(new Document("commitTransaction", 1));
    }

    @Override
    public void reset() {
        shop.reset();
        app.bean(Commands.class).conflicts.set(0);
    }

    @Override
    public int stock() {
        return shop.stock();
    }

    @Override
    public int sold() {
        return (int) shop.sold();
    }

    /** MongoDB doesn't wait for a document, so a waiter shows as a conflict that it retries. */
    @Override
    public boolean hasWaiter() {
        return app.bean(Commands.class).conflicts.get() > 0;
    }

    @Override
    public void close() {
        app.close();
        shop.close();
    }
}
