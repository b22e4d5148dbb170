package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.util.List;
import java.util.regex.Pattern;
import java.util.spi.ToolProvider;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Tools flag a discarded option or lock. Like them, this test reads the class files, because reflection can't. */
class CheckReturnValueTest {
    @ParameterizedTest
    @CsvSource({
        "dev.fencelock.ClientOptions, dev.fencelock.ClientOptions",
        "dev.fencelock.LockOptions, dev.fencelock.LockOptions",
        "dev.fencelock.TransactionOptions, dev.fencelock.TransactionOptions",
        "dev.fencelock.Fencelock, dev.fencelock.NamedLock"
    })
    void eachMethodThatOnlyBuildsAValueHasTheAnnotation(Class<?> type, String result) {
        StringWriter listing = new StringWriter();
        PrintWriter out = new PrintWriter(listing);
        String file = type.getResource(type.getSimpleName() + ".class").toString();
        assertEquals(0, ToolProvider.findFirst("javap").orElseThrow().run(out, out, "-v", "-public", file));

        List<String> methods = Pattern.compile("\\R  public ")
                .splitAsStream(listing.toString())
                .filter(method -> method.startsWith(result + " "))
                .toList();
        assertFalse(methods.isEmpty());
        for (String method : methods) {
            String signature = method.lines().findFirst().orElseThrow();
            assertTrue(method.contains("dev.fencelock.CheckReturnValue"), signature);
        }
    }
}
