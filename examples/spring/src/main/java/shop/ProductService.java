package shop;

import dev.fencelock.spring.Locked;
import java.util.Optional;
import java.util.UUID;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

/** Sells products under the fence, which protects the stock even if an instance freezes. */
@Service
public class ProductService {
    private final JdbcClient shop;
    private final int total;

    ProductService(JdbcClient shop, @Value("${shop.stock}") int total) {
        this.shop = shop;
        this.total = total;
    }

    /** Buys one unit. Returns the number of the order, or nothing if the product is sold out. */
    @Locked(value = "product/#{#id}", fence = true)
    @Transactional
    public Optional<String> order(String id) {
        int left = left(id);
        if (left == 0) {
            return Optional.empty();
        }
        String order = UUID.randomUUID().toString();
        shop.sql("UPDATE product SET stock = ? WHERE id = ?")
                .params(left - 1, id)
                .update();
        shop.sql("INSERT INTO orders (id, product) VALUES (?, ?)")
                .params(order, id)
                .update();
        return Optional.of(order);
    }

    /** Returns the total and the remaining stock, as text. */
    public String describe(String id) {
        return "Product " + id + ": " + total + " in all, " + left(id) + " left";
    }

    /** Returns the units that are left. A new product starts with the full stock. */
    private int left(String id) {
        shop.sql("INSERT INTO product (id, stock) VALUES (?, ?) ON CONFLICT (id) DO NOTHING")
                .params(id, total)
                .update();
        return shop.sql("SELECT stock FROM product WHERE id = ?")
                .param(id)
                .query(Integer.class)
                .single();
    }
}
