package dev.fencelock;

/**
 * The effect of one event in the deployment on its locks; see {@link Fencelock#guarantees}.
 *
 * @param subject the event, such as {@code restart}, {@code memory} or {@code failover}
 * @param safety {@code safe}, {@code unknown} or {@code risk}. At {@code risk}, a lock can be lost
 *     early, and two programs may hold it for a while
 * @param text the consequence, in one sentence
 * @param remedy the command or setting that improves the guarantee; null if there is none
 */
public record Guarantee(String subject, String safety, String text, String remedy) {}
