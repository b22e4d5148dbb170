import dev.fencelock.spring.Locked;
import org.bson.Document;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.stereotype.Service;

/**
 * The same sale with fencelock, in both deployments.
 *
 * <p>A slow sale now keeps its lock beyond 10 s. If the lock is lost anyway, {@code buy} throws
 * LockLostException after its {@code save}, so don't retry that exception.
 */
@Service
public class FlashSale {
    @Autowired
    MongoTemplate mongo;

    @Locked(value = "product/#{#id}", skipIfLocked = true, maxHold = "1m")
    public boolean buy(long id) {
        Document product = mongo.findById(id, Document.class, "product");
        int stock = product.getInteger("stock");
        if (stock == 0) {
            return false;
        }
        mongo.save(product.append("stock", stock - 1), "product");
        return true;
    }
}
