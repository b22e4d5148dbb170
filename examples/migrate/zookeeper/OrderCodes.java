import java.util.concurrent.locks.Lock;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;

/**
 * Numbers orders. This class only knows {@code java.util.concurrent.locks.Lock}, so the migration doesn't
 * change it.
 *
 * <p>No such lock can stop a late write. If a pause outlasts the session, two threads compute the same
 * code, and fencelock only throws LockLostException after the UPDATE. To rule out that write, replace the
 * lock's calls with {@code @Transactional} and a {@code @Locked} with {@code fence = true}.
 */
@Service
public class OrderCodes {
    @Autowired
    Lock orderLock;

    @Autowired
    JdbcTemplate database;

    public String next() {
        orderLock.lock();
        try {
            long number = database.queryForObject("SELECT number FROM last_order", Long.class) + 1;
            database.update("UPDATE last_order SET number = ?", number);
            return "ORDER-" + number;
        } finally {
            orderLock.unlock();
        }
    }
}
