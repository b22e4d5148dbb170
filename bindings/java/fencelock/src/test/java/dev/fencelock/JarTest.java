package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.opentelemetry.api.trace.Span;
import java.io.File;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.jar.Attributes;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import java.util.jar.JarOutputStream;
import java.util.jar.Manifest;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests the built jar in a program outside this repository. */
@Tag("slow")
class JarTest {
    private static final Path JAR = Path.of(System.getProperty("fencelock.jar"));

    private static final String MAIN = """
            import dev.fencelock.*;
            import java.time.Duration;

            public class Main {
                public static void main(String[] arguments) {
                    try (Fencelock client = Fencelock.connect("memory:");
                            RustLock lock = client.lock("a").acquire(Duration.ofSeconds(5))) {
                        LockInfo info = client.inspect("a");
                        System.out.println("held: " + (lock.isHeld() && info.toString().contains("HELD")));
                    }
                }
            }
            """;

    @TempDir
    static Path project;

    @BeforeAll
    static void build() throws Exception {
        assertTrue(Files.exists(JAR), JAR + " is not there; run make java");
        Path source = Files.writeString(project.resolve("Main.java"), MAIN);
        String javac = Support.java("javac");
        String[] command = {javac, "-Xlint:all", "-Werror", "-cp", JAR.toString(), source.toString()};
        assertEquals(0, Support.run(command));
    }

    /** Runs a program, which must print no warning and leave no temporary file. */
    private static void assertRuns(String... arguments) throws Exception {
        Path temporary = Files.createTempDirectory(project, "tmp");
        List<String> command = new ArrayList<>(List.of(Support.java("java"), "-Djava.io.tmpdir=" + temporary));
        command.addAll(List.of(arguments));
        try (Support.Program jvm = new Support.Program(command)) {
            assertEquals("held: true", jvm.end(0));
        }
        try (Stream<Path> left = Files.list(temporary)) {
            assertEquals(
                    List.of(), left.filter(file -> !file.endsWith("hsperfdata")).toList());
        }
    }

    /** Returns the README's setting for native access, from the table's row that begins with these words. */
    private static String advice(String row) throws Exception {
        return Files.readAllLines(Path.of("../README.md")).stream()
                .filter(line -> line.startsWith("| " + row))
                .map(line -> line.split("\\|")[2].split("`")[1])
                .findFirst()
                .orElseThrow();
    }

    @Test
    void javaWarnsWithoutNativeAccess() throws Exception {
        List<String> command = List.of(Support.java("java"), "-cp", project + File.pathSeparator + JAR, "Main");
        try (Support.Program jvm = new Support.Program(command)) {
            String errors = new String(jvm.process.getErrorStream().readAllBytes());
            assertTrue(errors.contains("A restricted method"), errors);
            assertEquals("held: true", jvm.line());
        }
    }

    @Test
    void loadsFromTheClassPath() throws Exception {
        assertRuns(advice("the class path"), "-cp", project + File.pathSeparator + JAR, "Main");
    }

    @Test
    void loadsFromTheModulePath(@TempDir Path module) throws Exception {
        Path info = Files.writeString(module.resolve("module-info.java"), "module shop { requires dev.fencelock; }");
        Path main = Files.writeString(module.resolve("Main.java"), "package shop;" + MAIN);
        String[] javac = {Support.java("javac"), "-p", "" + JAR, "-d", "" + module, "" + info, "" + main};
        assertEquals(0, Support.run(javac));
        assertRuns(advice("the module path"), "-p", module + File.pathSeparator + JAR, "-m", "shop/shop.Main");
    }

    @Test
    void worksWithOpenTelemetrysApiButWithoutItsContext() throws Exception {
        Path api = Path.of(
                Span.class.getProtectionDomain().getCodeSource().getLocation().toURI());
        assertRuns(
                advice("the class path"), "-cp", project + File.pathSeparator + JAR + File.pathSeparator + api, "Main");
    }

    @Test
    void loadsFromAFatJar() throws Exception {
        Path fat = project.resolve("fat.jar");
        Manifest manifest = new Manifest();
        manifest.getMainAttributes().put(Attributes.Name.MANIFEST_VERSION, "1.0");
        manifest.getMainAttributes().put(Attributes.Name.MAIN_CLASS, "Main");
        String[] line = advice("`java -jar`").split(": ");
        manifest.getMainAttributes().putValue(line[0], line[1]);
        try (OutputStream file = Files.newOutputStream(fat);
                JarOutputStream to = new JarOutputStream(file, manifest);
                JarFile from = new JarFile(JAR.toFile())) {
            for (JarEntry entry : from.stream().toList()) {
                if (!entry.getName().startsWith("META-INF")) {
                    to.putNextEntry(new JarEntry(entry.getName()));
                    try (InputStream bytes = from.getInputStream(entry)) {
                        bytes.transferTo(to);
                    }
                }
            }
            to.putNextEntry(new JarEntry("Main.class"));
            Files.copy(project.resolve("Main.class"), to);
        }
        assertRuns("-jar", fat.toString());
    }

    @Test
    void loadsFromTheLibraryPath() throws Exception {
        Path folder = Files.createDirectories(project.resolve("libraries"));
        Path bare = project.resolve("bare.jar");
        try (OutputStream file = Files.newOutputStream(bare);
                JarOutputStream to = new JarOutputStream(file);
                JarFile from = new JarFile(JAR.toFile())) {
            for (JarEntry entry :
                    from.stream().filter(found -> !found.isDirectory()).toList()) {
                try (InputStream bytes = from.getInputStream(entry)) {
                    if (entry.getName().contains("/native/")) {
                        String name = Path.of(entry.getName()).getFileName().toString();
                        Files.copy(bytes, folder.resolve(name));
                    } else if (!entry.getName().startsWith("META-INF")) {
                        to.putNextEntry(new JarEntry(entry.getName()));
                        bytes.transferTo(to);
                    }
                }
            }
        }
        String classPath = project + File.pathSeparator + bare;
        List<String> options = List.of("-Djava.library.path=" + folder);
        try (Support.Program jvm = new Support.Program(classPath, options, "Main")) {
            assertEquals("held: true", jvm.end(0));
        }
    }

    /** Each class loader has its own copy of the library. The copies only share the backend. */
    @Test
    void loadsInTwoClassLoadersOfOneJvm() throws Exception {
        List<Object> clients = new ArrayList<>();
        String url = Support.url("redis", project);
        for (int i = 0; i < 2; i++) {
            URLClassLoader loader =
                    new URLClassLoader(new URL[] {JAR.toUri().toURL()}, ClassLoader.getPlatformClassLoader());
            Class<?> type = loader.loadClass("dev.fencelock.Fencelock");
            clients.add(type.getMethod("connect", String.class).invoke(null, url));
        }
        List<Boolean> got = new ArrayList<>();
        for (Object client : clients) {
            Object lock = client.getClass().getMethod("lock", String.class).invoke(client, "a");
            got.add((Boolean) lock.getClass().getMethod("tryLock").invoke(lock));
        }
        assertEquals(List.of(true, false), got);
        for (Object client : clients) {
            client.getClass().getMethod("close").invoke(client);
        }
    }

    @Test
    void hasAModuleNameAndOneLibraryForEachPlatform() throws Exception {
        try (JarFile jar = new JarFile(JAR.toFile())) {
            Map<Object, Object> manifest = jar.getManifest().getMainAttributes();
            assertEquals("dev.fencelock", manifest.get(new Attributes.Name("Automatic-Module-Name")));
            assertTrue(jar.stream().anyMatch(entry -> entry.getName().startsWith("dev/fencelock/native/")));
        }
    }
}
