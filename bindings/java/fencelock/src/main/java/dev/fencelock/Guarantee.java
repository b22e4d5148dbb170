package dev.fencelock;

import com.fasterxml.jackson.annotation.JsonValue;

/**
 * The effect of one kind of failure on the deployment's locks; see {@link Fencelock#guarantees}.
 *
 * @param subject the event, such as {@code restart}, {@code memory} or {@code failover}
 * @param safety {@code safe}, {@code unknown} or {@code risk}. At {@code risk}, a lock can be lost
 *     early, so that two holders overlap, or no lock can be acquired
 * @param text the consequence, in one sentence
 * @param remedy the command or setting that improves the guarantee; null if there is none
 */
public record Guarantee(String subject, String safety, String text, String remedy) {
    @JsonValue
    private Object toJson() {
        return Json.fields(this);
    }
}
