import dev.fencelock.Fencelock;
import dev.fencelock.spring.FencelockAutoConfiguration;
import dev.fencelock.spring.Locked;
import java.util.List;
import java.util.function.Supplier;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;

/** The features of {@code @Locked}. */
final class LockedLibrary implements Driver.Library {
    private final AnnotationConfigApplicationContext spring;
    private final Service service;
    private int ticks;

    @EnableTransactionManagement
    static class Transactions {}

    /** Has a method for each feature but one. */
    static class Service {
        @Locked("#{#p0}")
        public void lock(String name, Runnable body) {
            body.run();
        }

        @Locked(value = "#{#p0}", skipIfLocked = true)
        public void skip(String name) {
            Driver.check(false);
        }

        @Locked(value = "#{#p0}", shared = true)
        public void read(String name) {}

        @Locked(value = "#{#p0}", limit = Driver.PERMITS)
        public void permit(String name) {}

        @Locked("#{#p0}")
        public void all(List<String> names) {}

        @Locked(value = "#{#p0}", fence = true)
        @Transactional
        public void fence(List<String> names) {}
    }

    /** Is a bean of its own, because Spring wouldn't start with its method on ZooKeeper. */
    static class Job {
        @Locked(value = "#{#p0}", skipIfLocked = true, minHold = Driver.TTL_MS + "ms")
        public void tick(String name) {}
    }

    LockedLibrary(String url, String database) {
        spring = application(database);
        spring.registerBean(Fencelock.class, () -> Fencelock.connect(url));
        spring.register(FencelockAutoConfiguration.class, Service.class);
        if (!url.startsWith("zookeeper")) {
            spring.register(Job.class);
        }
        spring.refresh();
        service = spring.getBean(Service.class);
    }

    /** Connects a peer as a bean of the same application, so that its first lock also pays for Spring's start. */
    static Driver.Library inSpring(Supplier<Driver.Library> peer, String database) {
        AnnotationConfigApplicationContext spring = application(database);
        spring.registerBean(Driver.Library.class, peer);
        spring.refresh();
        return spring.getBean(Driver.Library.class);
    }

    private static AnnotationConfigApplicationContext application(String database) {
        AnnotationConfigApplicationContext spring = new AnnotationConfigApplicationContext();
        spring.registerBean(JdbcTransactionManager.class, () -> new JdbcTransactionManager(Operations.pool(database)));
        spring.register(Transactions.class);
        return spring;
    }

    @Override
    public Driver.Operation prepare(String feature, List<String> names) {
        String name = names.get(0);
        return switch (feature) {
            case "lock" -> () -> service.lock(name, () -> {});
            case "try" -> () -> service.skip(name);
            case "reentrant" -> () -> service.lock(name, () -> service.lock(name, () -> {}));
            case "reader" -> () -> service.read(name);
            case "permit" -> () -> service.permit(name);
            case "all" -> () -> service.all(names);
            case "tick" -> {
                Job job = spring.getBean(Job.class);
                yield () -> job.tick(name + "-" + ticks++);
            }
            case "fence" -> () -> service.fence(names);
            default -> throw new IllegalArgumentException("unknown feature " + feature);
        };
    }
}
