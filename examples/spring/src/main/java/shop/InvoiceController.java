package shop;

import dev.fencelock.spring.Locked;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** Issues invoice numbers without gaps or duplicates, under a plain lock. */
@RestController
public class InvoiceController {
    private final JdbcClient shop;

    InvoiceController(JdbcClient shop) {
        this.shop = shop;
    }

    /** Returns the next number. Without the lock, two instances could read the same last one. */
    @PostMapping("/invoice")
    @Locked("invoices")
    public int issue() {
        int last = shop.sql("SELECT coalesce(max(number), 0) FROM invoice")
                .query(Integer.class)
                .single();
        shop.sql("INSERT INTO invoice (number) VALUES (?)").param(last + 1).update();
        return last + 1;
    }
}
