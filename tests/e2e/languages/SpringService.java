import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import dev.fencelock.spring.FencelockAutoConfiguration;
import java.io.IOException;
import java.util.Optional;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;

/** The Spring service of test_one_environment.py. */
@ImportAutoConfiguration(FencelockAutoConfiguration.class)
public class SpringService {
    public static void main(String[] arguments) throws IOException {
        try (var context = SpringApplication.run(SpringService.class, arguments)) {
            Optional<RustLock> lease =
                    context.getBean(Fencelock.class).lock("nightly").tryAcquire();
            System.out.println(lease.isPresent() ? "holds" : "is kept out");
            System.in.readAllBytes();
            lease.ifPresent(RustLock::close);
        }
    }
}
