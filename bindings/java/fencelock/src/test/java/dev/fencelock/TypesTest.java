package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayOutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests that a block doesn't compile if it never acquires the lock. */
@Tag("slow")
class TypesTest {
    private static final String TEMPLATE = """
            import dev.fencelock.*;

            class Block {
                static void run(Fencelock client, NamedLock lock) {
                    try (%s) {
                        l.toString();
                    }
                }
            }
            """;

    @TempDir
    Path directory;

    /** Returns the compiler's errors for a block with this head. */
    private String errors(String head) throws Exception {
        Path source = Files.writeString(directory.resolve("Block.java"), TEMPLATE.formatted(head));
        String[] command = {
            "-proc:none", "-cp", System.getProperty("java.class.path"), "-d", directory.toString(), source.toString()
        };
        ByteArrayOutputStream errors = new ByteArrayOutputStream();
        int code = ToolProvider.getSystemJavaCompiler().run(null, null, errors, command);
        assertEquals(code == 0, errors.size() == 0);
        return errors.toString();
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "RustLock l = client.lock(\"a\")",
                "var l = client.lock(\"a\")",
                "NamedLock l = lock",
                "RustLock l = lock"
            })
    void aBlockWithoutAcquireDoesNotCompile(String head) throws Exception {
        String errors = errors(head);
        assertTrue(errors.contains("incompatible types: "), errors);
        assertTrue(errors.contains("NamedLock cannot be converted to "), errors);
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "RustLock l = client.acquire(\"a\")",
                "RustLock l = client.lock(\"a\").acquire()",
                "var l = lock.acquire()"
            })
    void aBlockWithAcquireCompiles(String head) throws Exception {
        assertEquals("", errors(head));
    }
}
