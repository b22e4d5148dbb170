package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo;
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

/** Compiles the code in the docs, and sells one unit with it. */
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

    @Test
    void theRecipeForWebFluxSellsAndReleases() throws Exception {
        String around = String.join(
                "\n",
                "import dev.fencelock.*;",
                "import java.time.Duration;",
                "import reactor.core.publisher.Mono;",
                "public class Orders {",
                "    public Fencelock client;",
                "    Mono<Boolean> takeOneUnit(long token) {",
                "        return Mono.just(client.inspect(\"product/1\").state() == LockInfo.State.HELD);",
                "    }",
                "    public Object buy(long id) {",
                "        return sell(id).block();",
                "    }",
                "    %s",
                "}");
        String recipe = read("../../../core/docs/frameworks.md");
        compile(String.format(around, block(recipe)));
        URL[] urls = {folder.toUri().toURL()};
        try (URLClassLoader loader = new URLClassLoader(urls, getClass().getClassLoader());
                Fencelock client = Fencelock.connect("memory:")) {
            Class<?> orders = loader.loadClass("Orders");
            Object service = orders.getConstructor().newInstance();
            orders.getField("client").set(service, client);
            assertEquals(true, orders.getMethod("buy", long.class).invoke(service, 1));
            assertEquals(LockInfo.State.FREE, client.inspect("product/1").state());
        }
    }

    private static String read(String page) throws IOException {
        return new String(Files.readAllBytes(Paths.get(page)), StandardCharsets.UTF_8);
    }

    private static String block(String text) {
        Matcher code = BLOCK.matcher(text);
        assertTrue(code.find());
        return code.group(1);
    }

    private void compile(String code) throws IOException {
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
    }

    private void assertSellsOneUnit(String code) throws Exception {
        compile(code);
        URL[] urls = {folder.toUri().toURL()};
        try (URLClassLoader loader = new URLClassLoader(urls, getClass().getClassLoader());
                Database database = new Database("postgresql")) {
            Class<?> orders = loader.loadClass("Orders");
            App prepared = new App(database).beans(orders);
            prepared.customize(builder -> builder.resourceLoader(new DefaultResourceLoader(loader)));
            try (App app = prepared.start()) {
                orders.getMethod("buy", long.class).invoke(app.bean(orders), 1);
                assertEquals(99, database.stock());
                assertEquals(1, database.fences());
            }
        }
    }
}
