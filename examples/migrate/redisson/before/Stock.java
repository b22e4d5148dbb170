import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

/** Sells a unit in a transaction, and leaves the lock to its caller. */
@Service
public class Stock {
    @Autowired
    JdbcTemplate database;

    @Transactional
    public boolean sell(long id) {
        int stock = database.queryForObject("SELECT stock FROM product WHERE id = ?", Integer.class, id);
        return stock > 0 && database.update("UPDATE product SET stock = ? WHERE id = ?", stock - 1, id) == 1;
    }
}
