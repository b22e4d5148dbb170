package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Collections;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Too many names and huge values end in a short error, and many names cost no quadratic work. */
class LimitsTest extends TwoClients {
    @Test
    void g10ALockHasUpTo100000Names() {
        open("memory");
        assertEquals("a", client.lockAll(Collections.nCopies(100_000, "a")).name());
        for (int count : new int[] {100_001, Integer.MAX_VALUE}) {
            String message = assertThrows(
                            InvalidArgumentException.class, () -> client.lockAll(Collections.nCopies(count, "a")))
                    .getMessage();
            assertEquals("too many names for one lock; expected up to 100000", message);
        }
    }

    @Test
    void g10AnErrorOfTheBindingIsShortAndKeepsBothEnds() {
        String message = new InvalidArgumentException("start" + "🔒".repeat(500_000) + "the end").getMessage();
        assertTrue(message.length() <= 3000, () -> message.length() + " characters");
        assertEquals("start…the end", message.replace("🔒", ""));
    }

    @Test
    void theTokensOfManyNamesAreOnlyCollectedOnce() {
        open("memory");
        try (RustLock all = client.lockAll(List.of("a", "b")).acquire()) {
            assertSame(all.tokens(), all.tokens());
            assertEquals(all.tokens().get("b"), client.lock("b").token());
        }
    }
}
