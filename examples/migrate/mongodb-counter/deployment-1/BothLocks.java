import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.stereotype.Service;

/**
 * Takes the old lock around the new {@code FlashSale}. In deployment 1, your controller calls this class.
 * Deployment 2 deletes this class and {@code MongoLock}.
 */
@Service
public class BothLocks {
    @Autowired
    MongoLock old;

    @Autowired
    FlashSale sale;

    public boolean buy(long id) {
        if (!old.tryLock("product/" + id)) {
            return false;
        }
        try {
            return sale.buy(id);
        } finally {
            old.unlock("product/" + id);
        }
    }
}
