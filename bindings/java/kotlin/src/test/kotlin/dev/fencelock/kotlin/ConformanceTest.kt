package dev.fencelock.kotlin

import java.nio.file.Path
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.withTimeout
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Assumptions.assumeTrue
import org.junit.jupiter.api.DynamicTest
import org.junit.jupiter.api.TestFactory
import org.junit.jupiter.api.io.TempDir
import tools.jackson.databind.DeserializationFeature
import tools.jackson.databind.JsonNode
import tools.jackson.databind.json.JsonMapper

/**
 * Runs the cases of tests/conformance, one test for each case and backend. The README there
 * describes them.
 */
class ConformanceTest {
    companion object {
        private val JSON = JsonMapper.builder().enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS).build()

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
            .filter { it["backend"].asString() in BACKENDS }
            // `make test-uniffi K=…` chooses tests by their names.
            .filter { System.getProperty("cases", "") in it["name"].asString() }
            .map { DynamicTest.dynamicTest(it["name"].asString()) { run(it) } }
    }

    private fun run(testCase: JsonNode) = test {
        assumeTrue(testCase["skip"].isNull, testCase["skip"].asString())
        assertTrue(System.getenv("FENCELOCK_URL").isNullOrEmpty(), "unset FENCELOCK_URL for these tests")
        val runner = CaseRunner(testCase["backend"].asString(), directory, this)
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
