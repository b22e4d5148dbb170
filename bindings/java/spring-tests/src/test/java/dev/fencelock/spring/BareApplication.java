package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo;
import dev.fencelock.UnsupportedException;
import java.util.regex.Pattern;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;

/** An application without any library except the starter. */
@SpringBootConfiguration(proxyBeanMethods = false)
@EnableAutoConfiguration
@Import({BareApplication.Service.class, BareApplication.OtherTransactions.class})
public class BareApplication {
    /** Matches the start of the names of the files that this application needs on its class path. */
    static final Pattern NEEDED =
            Pattern.compile("(test-)?classes|fencelock|spring-(?!jdbc|orm|data|integ|web|boot-(act|health))"
                    + "|micrometer|(commons-)?log|slf4j|jakarta.annotation|jspecify|snakeyaml");

    public static void main(String[] arguments) {
        System.out.println(run());
    }

    public static class Service {
        private final Fencelock client;

        Service(Fencelock client) {
            this.client = client;
        }

        @Locked("report/#{#name}")
        public LockInfo.State state(String name) {
            return client.inspect("report/" + name).state();
        }
    }

    /** Transactions without a JDBC connection, like those of JTA. */
    static class OtherTransactions extends AbstractPlatformTransactionManager {
        private static final long serialVersionUID = 1L;

        @Override
        protected Object doGetTransaction() {
            return this;
        }

        @Override
        protected void doBegin(Object transaction, TransactionDefinition definition) {}

        @Override
        protected void doCommit(DefaultTransactionStatus status) {}

        @Override
        protected void doRollback(DefaultTransactionStatus status) {}
    }

    /**
     * Returns the state of a lock in a locked method, and the error of a transaction under the
     * lock.
     */
    public static String run() {
        Thread.currentThread().setContextClassLoader(BareApplication.class.getClassLoader());
        try (ConfigurableApplicationContext context = new SpringApplicationBuilder(BareApplication.class)
                .run("--fencelock.url=memory:", "--logging.level.root=error", "--spring.main.banner-mode=off")) {
            String state = context.getBean(Service.class).state("daily") + ", ";
            try {
                context.getBean(Locks.class).runInTransaction("a", status -> {});
                return state + "and a transaction without a fence";
            } catch (UnsupportedException error) {
                return state + error.getMessage();
            }
        }
    }
}
