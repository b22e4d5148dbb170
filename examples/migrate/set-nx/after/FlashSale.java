import dev.fencelock.spring.Locked;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

/**
 * The same sale with fencelock, on the same key. If your stock is in Redis, it needs no transaction.
 *
 * <p>The annotation doesn't interrupt a method. If your old lock's renewal or owner check stopped a long
 * loop, call {@code client.lock(name).renew()} on the Fencelock bean between its steps.
 */
@Service
public class FlashSale {
    @Autowired
    JdbcTemplate database;

    // Lock the outermost transactional method, and call it from another bean, because a call on `this` takes no lock.
    // The prefix and this name make the old key. Keep maxHold well above your longest work.
    // A skipped call silently returns false, null or nothing. If your old lock threw, replace skipIfLocked
    // with timeout = "0s", or with its waiting time, and catch LockTimeoutException.
    @Locked(value = "product/#{#id}", skipIfLocked = true, maxHold = "5m")
    @Transactional
    public boolean buy(long id) {
        int stock = database.queryForObject("SELECT stock FROM product WHERE id = ?", Integer.class, id);
        if (stock == 0) {
            return false;
        }
        database.update("UPDATE product SET stock = ? WHERE id = ?", stock - 1, id);
        return true;
    }
}
