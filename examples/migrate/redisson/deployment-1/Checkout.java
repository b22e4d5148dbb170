import dev.fencelock.LockTimeoutException;
import java.util.concurrent.TimeUnit;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.stereotype.Service;

/** Takes Redisson's lock, and then fencelock's in {@code Stock.sell}, so a call waits for both in turn. */
@Service
public class Checkout {
    @Autowired
    RedissonClient redisson;

    @Autowired
    Stock stock;

    public boolean buy(long id) throws InterruptedException { // must not run inside a transaction
        RLock lock = redisson.getLock("product/" + id);
        if (!lock.tryLock(5, TimeUnit.SECONDS)) return false; // no lease time, which could end during the second wait
        try {
            return stock.sell(id);
        } catch (LockTimeoutException busy) {
            return false;
        } finally {
            lock.unlock();
        }
    }
}
