package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.core.io.DefaultResourceLoader;

/** Compiles and runs the code in the docs. */
class DocsTest {
    private static final Pattern BLOCK = Pattern.compile("^```java\\n(.*?)^```", Pattern.DOTALL | Pattern.MULTILINE);

    @TempDir
    Path folder;

    @Test
    void theStartersReadmeSellsOneUnit() throws Exception {
        assertSellsOneUnit(block(read("../spring-boot-starter/README.md")));
    }

    @Test
    void theMainReadmeSellsOneUnit() throws Exception {
        String around = String.join(
                "\n",
                "import dev.fencelock.spring.Locked;",
                "import org.springframework.beans.factory.annotation.Autowired;",
                "import org.springframework.jdbc.core.JdbcTemplate;",
                "import org.springframework.transaction.annotation.Transactional;",
                "public class Orders {",
                "    @Autowired JdbcTemplate db;",
                "    %s",
                "}");
        String page = read("../../../README.md");
        String section = page.substring(page.lastIndexOf("```java", page.indexOf("\n@Locked(")));
        assertSellsOneUnit(String.format(around, block(section)));
    }

    static String read(String page) throws IOException {
        return new String(Files.readAllBytes(Paths.get(page)), StandardCharsets.UTF_8);
    }

    static String block(String text) {
        Matcher code = BLOCK.matcher(text);
        assertTrue(code.find());
        return code.group(1);
    }

    /** Compiles and loads the class {@code Orders}. */
    static Class<?> load(Path folder, String code) throws Exception {
        Path source = Files.write(folder.resolve("Orders.java"), code.getBytes(StandardCharsets.UTF_8));
        String[] command = {
            "-parameters",
            "-proc:none",
            "-encoding",
            "UTF-8",
            "-cp",
            System.getProperty("java.class.path"),
            "-d",
            folder.toString(),
            source.toString()
        };
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, command));
        URL[] urls = {folder.toUri().toURL()};
        return new URLClassLoader(urls, DocsTest.class.getClassLoader()).loadClass("Orders");
    }

    static App appWith(Class<?> bean, App app) {
        return app.beans(bean)
                .customize(builder -> builder.resourceLoader(new DefaultResourceLoader(bean.getClassLoader())));
    }

    private void assertSellsOneUnit(String code) throws Exception {
        Class<?> orders = load(folder, code);
        try (Database database = new Database("postgresql");
                App app = appWith(orders, new App(database)).start()) {
            orders.getMethod("buy", long.class).invoke(app.bean(orders), 1);
            assertEquals(99, database.stock());
            assertEquals(1, database.fences());
        }
    }
}
