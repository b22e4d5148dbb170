package dev.fencelock.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.tools.ToolProvider;
import org.springframework.beans.factory.config.YamlPropertiesFactoryBean;
import org.springframework.core.io.ByteArrayResource;
import org.springframework.core.io.DefaultResourceLoader;
import org.springframework.util.ClassUtils;

/** One version of a service, which is built from blocks of Java and YAML, as {@link #example} returns them. */
final class Release implements AutoCloseable {
    private static final Pattern CLASS = Pattern.compile("^public class (\\w+)", Pattern.MULTILINE);

    private final List<String> classes = new ArrayList<>();
    private final List<App> instances = new ArrayList<>();
    private final List<String> settings;
    private final URLClassLoader loader;

    /**
     * Compiles the blocks of a text. Each block is one bean, and the first one with a name
     * hides later ones.
     */
    Release(Path parent, String text) throws IOException {
        Path folder = Files.createTempDirectory(parent, "release");
        List<String> command = new ArrayList<>(List.of("-parameters", "-proc:none", "-nowarn"));
        Collections.addAll(command, "-cp", System.getProperty("java.class.path"), "-d", folder.toString());
        for (String code : blocks(text, "java")) {
            Matcher name = CLASS.matcher(code);
            assertTrue(name.find(), code);
            if (!classes.contains(name.group(1))) {
                classes.add(name.group(1));
                Path file = folder.resolve(name.group(1) + ".java");
                command.add(Files.writeString(file, code).toString());
            }
        }
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, command.toArray(new String[0])));
        loader = new URLClassLoader(
                new URL[] {folder.toUri().toURL()}, getClass().getClassLoader());

        YamlPropertiesFactoryBean yaml = new YamlPropertiesFactoryBean();
        yaml.setResources(
                new ByteArrayResource(String.join("", blocks(text, "yaml")).getBytes(UTF_8)));
        settings = yaml.getObject().entrySet().stream().map(Object::toString).toList();
    }

    /** Returns the files in a folder of examples/migrate, without its subfolders, as blocks of code. */
    static String example(String folder) throws IOException {
        StringBuilder text = new StringBuilder();
        try (Stream<Path> files = Files.list(Path.of("../../../examples/migrate", folder))) {
            for (Path file : files.filter(Files::isRegularFile).sorted().toList()) {
                String language = file.toString().endsWith(".java") ? "java" : "yaml";
                text.append("```" + language + "\n" + Files.readString(file) + "```\n");
            }
        }
        return text.toString();
    }

    /** Returns a section of a page on migration. */
    static String section(String file, String heading) throws IOException {
        String page = Files.readString(Path.of("../../../core/docs/migrate", file));
        return page.split("\n## " + heading + "\n")[1].split("\n## ")[0];
    }

    /** Replaces a part, which the text must have. */
    static String replace(String text, String part, String replacement) {
        assertTrue(text.contains(part), "the code no longer has " + part);
        return text.replace(part, replacement);
    }

    /** Returns the text with a {@code maxHold} of two seconds wherever it has that option. */
    static String withShortMaxHold(String text) {
        return text.replaceAll("maxHold = \"\\w+\"", "maxHold = \"2s\"")
                .replaceAll("maxHold\\(Duration.*?\\)", "maxHold(Duration.ofSeconds(2)");
    }

    private static List<String> blocks(String text, String language) {
        Matcher block = Pattern.compile("(?ms)^```" + language + "\n(.*?)^```").matcher(text);
        List<String> found = new ArrayList<>();
        while (block.find()) {
            found.add(block.group(1));
        }
        return found;
    }

    /** Starts an instance with the release's beans and settings, and then with these settings. */
    App start(App app, String... overrides) {
        instances.add(app);
        classes.forEach(name -> app.beans(ClassUtils.resolveClassName(name, loader)));
        app.customize(builder -> builder.resourceLoader(new DefaultResourceLoader(loader)));
        return app.set(settings.toArray(new String[0])).set(overrides).start();
    }

    @Override
    public void close() throws IOException {
        instances.forEach(App::close);
        loader.close();
    }
}
