package dev.fencelock.kotlin

import java.lang.reflect.Modifier
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Test

/** Every field of the model that all bindings share reaches Kotlin. */
class ModelTest {
    @Test
    fun thePublicClassesHaveEveryFieldOfTheGeneratedOnes() {
        val classes = mapOf(
            "LockInfo" to LockInfo::class,
            "HolderInfo" to LockInfo.Holder::class,
            "WaiterInfo" to LockInfo.Waiter::class,
            "Stats" to Stats::class,
            "Bucket" to Stats.Bucket::class,
            "Guarantee" to Guarantee::class,
        )
        for ((name, type) in classes) {
            val generated = fieldNames(Class.forName("dev.fencelock.kotlin.ffi.$name"))
            assertEquals(generated.map { it.removeSuffix("Ms") }, fieldNames(type.java), name)
        }
    }

    private fun fieldNames(type: Class<*>) =
        type.declaredFields.filterNot { Modifier.isStatic(it.modifiers) }.map { it.name }.sorted()
}
