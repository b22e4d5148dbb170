package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringBootVersion;

/** Checks that a run tests the versions that its report names. */
class VersionsTest {
    @Test
    void springBootHasTheVersionOfTheProfile() {
        assertEquals(System.getProperty("expected.boot"), SpringBootVersion.getVersion());
    }

    /** Maven's local repository may have an older build with the same version. */
    @Test
    void fencelockComesFromThisCheckout() throws Exception {
        for (Class<?> type : new Class<?>[] {Fencelock.class, Locked.class}) {
            Path file = Path.of(
                    type.getProtectionDomain().getCodeSource().getLocation().toURI());
            assertTrue(file.toRealPath().startsWith(Path.of("..").toRealPath()), file.toString());
        }
    }
}
