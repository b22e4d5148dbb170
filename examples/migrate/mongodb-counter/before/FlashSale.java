import org.bson.Document;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.stereotype.Service;

/**
 * A flash sale before the migration. A buyer tries once, and gets false if the lock is taken.
 *
 * <p>If a buyer pauses for 10 s after {@code findById}, two buyers get the last unit, and neither gets an
 * error.
 */
@Service
public class FlashSale {
    @Autowired
    MongoLock lock;

    @Autowired
    MongoTemplate mongo;

    public boolean buy(long id) {
        if (!lock.tryLock("product/" + id)) {
            return false;
        }
        try {
            Document product = mongo.findById(id, Document.class, "product");
            int stock = product.getInteger("stock");
            if (stock == 0) {
                return false;
            }
            mongo.save(product.append("stock", stock - 1), "product");
            return true;
        } finally {
            lock.unlock("product/" + id);
        }
    }
}
