import org.bson.Document;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.data.mongodb.core.FindAndModifyOptions;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.mongodb.core.query.Criteria;
import org.springframework.data.mongodb.core.query.Query;
import org.springframework.data.mongodb.core.query.Update;
import org.springframework.stereotype.Component;

/** A lock that counts with findAndModify. The collection {@code locks} has a unique index on {@code key}. */
@Component
public class MongoLock {
    @Autowired
    MongoTemplate mongo;

    public boolean tryLock(String key) {
        long now = System.currentTimeMillis();
        mongo.remove(new Query(Criteria.where("key").is(key).and("expire").lt(now)), "locks");
        Document counter = mongo.findAndModify(
                new Query(Criteria.where("key").is(key)),
                new Update().inc("value", 1).setOnInsert("expire", now + 10_000),
                FindAndModifyOptions.options().upsert(true).returnNew(true),
                Document.class,
                "locks");
        return counter.getInteger("value") == 1;
    }

    public void unlock(String key) {
        mongo.remove(new Query(Criteria.where("key").is(key)), "locks");
    }
}
