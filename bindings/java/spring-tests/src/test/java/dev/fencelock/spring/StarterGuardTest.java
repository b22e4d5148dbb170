package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo.State;
import java.io.File;
import java.util.List;
import java.util.function.Supplier;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.NestedExceptionUtils;

/** Tests that {@code @Locked} never has no effect in silence. */
class StarterGuardTest {
    private static final String[] SETTINGS = {
        "--fencelock.url=memory:",
        "--logging.level.root=off",
        "--spring.main.banner-mode=off",
        "--spring.main.web-application-type=none"
    };

    public static class Service {
        @Locked("job")
        public State run(Supplier<State> work) {
            return work.get();
        }
    }

    static class Unlocked {}

    @ImportAutoConfiguration(FencelockAutoConfiguration.class)
    static class Cure {}

    private static void assertLocks(ConfigurableApplicationContext context) {
        Fencelock client = context.getBean(Fencelock.class);
        assertEquals(
                State.HELD,
                context.getBean(Service.class).run(() -> client.inspect("job").state()));
    }

    private static void assertRejected(Executable start) {
        String message = NestedExceptionUtils.getMostSpecificCause(assertThrows(Exception.class, start))
                .getMessage();
        assertTrue(message.contains("@ImportAutoConfiguration(FencelockAutoConfiguration.class)"), message);
    }

    /** A test slice, such as {@code @DataJpaTest}, is such an application. */
    @Test
    void anApplicationWithoutTheAutoConfigurationStopsIfItHasLocks() {
        new SpringApplicationBuilder(Unlocked.class).run(SETTINGS).close();
        assertRejected(() -> new SpringApplicationBuilder(Service.class).run(SETTINGS));
        try (ConfigurableApplicationContext cured =
                new SpringApplicationBuilder(Service.class, Cure.class).run(SETTINGS)) {
            assertLocks(cured);
        }
    }

    /** Spring's tests register their mocks in this way. */
    @Test
    void aMockIsNoReasonToStop() {
        new SpringApplicationBuilder(Unlocked.class)
                .initializers(context -> context.getBeanFactory().registerSingleton("mock", new Service()))
                .run(SETTINGS)
                .close();
    }

    @Test
    void aChildContextLocksWithItsOwnAutoConfiguration() {
        try (App parent = new App().start()) {
            try (ConfigurableApplicationContext child = child(parent, Service.class, Cure.class)) {
                assertLocks(child);
            }
            parent.bean(Fencelock.class).acquire("job").release();
        }
    }

    private static ConfigurableApplicationContext child(App parent, Class<?>... classes) {
        AnnotationConfigApplicationContext child = new AnnotationConfigApplicationContext();
        child.setParent(parent.context());
        child.register(classes);
        child.refresh();
        return child;
    }

    /** Returns the class path of an application that has only the starter. */
    static List<String> bareClassPath() {
        List<String> files = Jvm.classPath();
        files.removeIf(file ->
                !BareApplication.NEEDED.matcher(new File(file).getName()).lookingAt());
        return files;
    }

    @Test
    @Tag("slow")
    void anOlderSpringBootStops() throws Exception {
        assumeTrue(App.BOOT == 3, "only this profile has the older jars");
        List<String> files = bareClassPath();
        files.removeIf(file -> new File(file).getName().startsWith("spring-boot-"));
        files.add("target/boot3/older/*");
        try (Jvm jvm = new Jvm(files, BareApplication.class.getName())) {
            jvm.awaitLine("needs Spring Boot 3.5 or later, and this is 3.4.");
        }
    }

    @Test
    @Tag("slow")
    void withoutANativeLibraryTheStartFailsWithTheCure() throws Exception {
        try (Jvm jvm = new Jvm(bareClassPath(), "-Dos.arch=sparc", BareApplication.class.getName())) {
            String line = jvm.awaitLine("BeanCreationException");
            assertTrue(line.contains("fencelock has no native library for"), line);
            assertEquals(1, jvm.process.waitFor());
        }
    }
}
