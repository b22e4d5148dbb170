import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * A flash sale before the migration. A buyer tries once, and gets false if the lock is taken.
 *
 * <p>A long pause of the JVM also stops the renewal thread. If the key expires after the SELECT, two
 * buyers get the last unit, and neither gets an error.
 */
@Service
public class FlashSale {
    @Autowired
    RedisLock lock;

    @Autowired
    TransactionTemplate transaction;

    @Autowired
    JdbcTemplate database;

    public boolean buy(long id) {
        return lock.tryLocked(
                "lock:product/" + id,
                () -> transaction.execute(status -> {
                    int stock = database.queryForObject("SELECT stock FROM product WHERE id = ?", Integer.class, id);
                    if (stock == 0) {
                        return false;
                    }
                    database.update("UPDATE product SET stock = ? WHERE id = ?", stock - 1, id);
                    return true;
                }));
    }
}
