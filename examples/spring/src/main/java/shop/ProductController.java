package shop;

import dev.fencelock.FencelockException;
import dev.fencelock.LockTimeoutException;
import org.springframework.http.HttpStatus;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.RequestMapping;
import org.springframework.web.bind.annotation.RestController;

/** The endpoints for products. */
@RestController
@RequestMapping("/product")
public class ProductController {
    private final ProductService products;

    ProductController(ProductService products) {
        this.products = products;
    }

    /** Returns the total and the remaining stock. */
    @GetMapping("/{id}")
    public String query(@PathVariable String id) {
        return products.describe(id);
    }

    /** Buys one unit. The status and the message report success or failure. */
    @GetMapping("/order/{id}")
    public ResponseEntity<String> order(@PathVariable String id) {
        return products.order(id)
                .map(order -> ResponseEntity.ok("Success: order " + order + ". " + products.describe(id)))
                .orElseGet(() -> failed(HttpStatus.CONFLICT, "product " + id + " is sold out"));
    }

    /** Handles a timeout, which means too many concurrent buyers. Nothing was written. */
    @ExceptionHandler(LockTimeoutException.class)
    ResponseEntity<String> busy() {
        return failed(HttpStatus.SERVICE_UNAVAILABLE, "there are too many buyers, try again");
    }

    /** Handles a lock server that doesn't reply. Nothing was written. */
    @ExceptionHandler(FencelockException.class)
    ResponseEntity<String> noLock(FencelockException error) {
        return failed(HttpStatus.SERVICE_UNAVAILABLE, "the shop cannot sell now: " + error.code());
    }

    private static ResponseEntity<String> failed(HttpStatus status, String why) {
        return ResponseEntity.status(status).body("Failure: " + why);
    }
}
