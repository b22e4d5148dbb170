import dev.fencelock.LockTimeoutException;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.stereotype.Service;

/**
 * Takes only fencelock's lock, in the {@code Stock} of deployment 1. Deploy this class only when every
 * instance runs deployment 1, because it doesn't exclude the code from before.
 */
@Service
public class Checkout {
    @Autowired
    Stock stock;

    public boolean buy(long id) {
        try {
            return stock.sell(id);
        } catch (LockTimeoutException busy) { // in an outage, you get UnavailableException
            return false;
        }
    }
}
