package dev.fencelock.kotlin

import com.fasterxml.jackson.databind.DeserializationFeature
import com.fasterxml.jackson.databind.JsonNode
import com.fasterxml.jackson.databind.ObjectMapper
import java.nio.file.Path
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.withTimeout
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Assumptions.assumeTrue
import org.junit.jupiter.api.DynamicTest
import org.junit.jupiter.api.TestFactory
import org.junit.jupiter.api.io.TempDir

/**
 * Runs the cases of tests/conformance, one test for each case and backend. The README there
 * describes them.
 */
class ConformanceTest {
    companion object {
        private val JSON = ObjectMapper().enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)

        @TempDir
        @JvmStatic
        lateinit var directory: Path
    }

    @TestFactory
    fun cases(): List<DynamicTest> {
        val script = ProcessBuilder("../../../tests/conformance/cases.py", "kotlin")
            .redirectError(ProcessBuilder.Redirect.INHERIT)
            .start()
        val cases = JSON.readTree(script.inputStream)
        assertEquals(0, script.waitFor())
        return cases
            .filter { it["backend"].asText() in BACKENDS }
            // `make test-uniffi K=…` chooses tests by their names.
            .filter { System.getProperty("cases", "") in it["name"].asText() }
            .map { DynamicTest.dynamicTest(it["name"].asText()) { run(it) } }
    }

    private fun run(testCase: JsonNode) = test {
        assumeTrue(testCase["skip"].isNull, testCase["skip"].asText())
        assertTrue(System.getenv("FENCELOCK_URL").isNullOrEmpty(), "unset FENCELOCK_URL for these tests")
        val runner = CaseRunner(testCase["backend"].asText(), directory, this)
        try {
            testCase["steps"].forEachIndexed { index, step ->
                try {
                    withTimeout(30.seconds) { runner.runStep(step) }
                } catch (failure: Throwable) {
                    throw AssertionError("step ${index + 1}: ${step.toString().take(2000)}", failure)
                }
            }
        } finally {
            runner.close()
        }
    }
}
