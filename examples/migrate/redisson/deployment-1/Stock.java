import dev.fencelock.spring.Locked;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

/**
 * Has all the work under the lock, including the reads. This class stays as it is in deployment 2.
 *
 * <p>The lock is where the transaction begins, because waiters inside a transaction empty your connection
 * pool. Callers that wait for different times each need their own method, with the same lock name.
 */
@Service
public class Stock {
    @Autowired
    JdbcTemplate database;

    // Lock the outermost transactional method, and call it from another bean, because a call on `this` takes no lock.
    // Use Redisson's name, with any tenant or stage that a NameMapper adds. Keep maxHold well above your longest work.
    @Locked(value = "product/#{#id}", timeout = "5s", maxHold = "5m")
    @Transactional
    public boolean sell(long id) {
        int stock = database.queryForObject("SELECT stock FROM product WHERE id = ?", Integer.class, id);
        return stock > 0 && database.update("UPDATE product SET stock = ? WHERE id = ?", stock - 1, id) == 1;
    }
}
