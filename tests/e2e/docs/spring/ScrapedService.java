import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.UnavailableException;
import dev.fencelock.spring.Locked;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** A web service with metrics, like stubs/scraped_service.py. */
@EnableAutoConfiguration
@RestController
class ScrapedService {
    private final String url;

    ScrapedService(@Value("${fencelock.url}") String url) {
        this.url = url;
    }

    public static void main(String[] arguments) {
        SpringApplication.run(ScrapedService.class, arguments);
    }

    @GetMapping("/work")
    @Locked("order:42")
    public void work() {}

    @GetMapping("/hurry")
    @Locked(value = "order:42", timeout = "1s")
    public void hurry() {}

    /** Loses the first lease of its group, so the series appears with the value 1. */
    @GetMapping("/lose")
    @Locked("invoices")
    public void lose() {
        try (Fencelock other = Fencelock.connect(url)) {
            other.forceRelease("invoices");
        }
    }

    @ExceptionHandler({LockLostException.class, UnavailableException.class})
    public void expected() {}
}
