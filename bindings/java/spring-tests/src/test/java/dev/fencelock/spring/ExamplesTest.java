package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.Fencelock;
import java.io.IOException;
import java.lang.reflect.Method;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.integration.support.locks.LockRegistry;

/** Compiles and runs the files of examples/java that belong to no Maven project. */
@Tag("slow")
class ExamplesTest {
    @TempDir
    Path folder;

    private static String read(String file) throws IOException {
        return DocsTest.read("../../../examples/java/" + file);
    }

    @Test
    void theExampleOfTestsPasses() throws Exception {
        Class<?> type = DocsTest.load(folder, read("testing/LostLockTest.java").replace("LostLockTest", "Orders"));
        List<Method> tests = Arrays.stream(type.getMethods())
                .filter(method -> method.isAnnotationPresent(Test.class))
                .toList();
        assertThat(tests).isNotEmpty();
        for (Method test : tests) {
            test.invoke(type.getConstructor().newInstance());
        }
    }

    @Test
    void theTestsUseTheRegistryOfTheExample() throws Exception {
        String code = read("jobs/LeaderRegistry.java");
        Class<?> type = DocsTest.load(folder, code.replace("class LeaderRegistry", "class Orders"));
        assertThat(type.getDeclaredMethod("lockRegistry", Fencelock.class).getReturnType())
                .isEqualTo(LockRegistry.class);
        assertThat(DocsTest.read("src/test/java/dev/fencelock/spring/OwnRegistry.java"))
                .containsIgnoringWhitespaces(code.substring(code.indexOf("@Bean")));
    }
}
