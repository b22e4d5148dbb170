import java.util.concurrent.TimeUnit;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.stereotype.Service;

/** Takes only Redisson's lock. */
@Service
public class Checkout {
    @Autowired
    RedissonClient redisson;

    @Autowired
    Stock stock;

    public boolean buy(long id) throws InterruptedException {
        RLock lock = redisson.getLock("product/" + id);
        if (!lock.tryLock(5, TimeUnit.SECONDS)) return false;
        try {
            return stock.sell(id);
        } finally {
            lock.unlock();
        }
    }
}
