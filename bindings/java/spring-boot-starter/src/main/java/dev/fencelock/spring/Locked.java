package dev.fencelock.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Runs a method under a lock, which is released after the commit of the method's transaction.
 *
 * <pre>{@code
 * @Locked("product/#{#id}")
 * @Transactional
 * public Order buy(long id) { … }
 * }</pre>
 *
 * <p>Other holders wait for the commit even if the lock is lost before. The method can call several
 * transactional methods on its thread. You can also annotate the method in an interface or a
 * superclass, or compose an annotation of your own.
 *
 * <p><b>The work must be done when the method returns.</b> So it can't return a future, a stream, a
 * function or a reactive type. An {@code @Async} method locks on its own thread, and returns a
 * completed future. An unfinished future keeps the lock until it ends. With a {@link #fence}, the
 * call then fails with {@link dev.fencelock.UnfencedException}, because other threads have no fence.
 *
 * <p><b>The method sees current entities.</b> Hibernate reads those of an open request or
 * transaction again, with one query each. If a row is gone, the call fails with an {@code
 * OptimisticLockingFailureException}. The caches of Hibernate and MyBatis don't answer under a lock.
 *
 * <p><b>Mistakes stop the start</b> with an {@link dev.fencelock.InvalidArgumentException} that lists
 * them. This includes methods that Spring can't proxy.
 *
 * <p>Like {@code @Transactional}, the annotation has no effect on calls from inside the same object.
 * Such a call stops the start, unless the caller has the same lock. The check misses calls in a
 * method that also uses another instance of the class. Inside the same object, use {@link Locks}.
 *
 * <p>Each text can contain placeholders such as <code>${shop.name}</code>.
 */
@Target({ElementType.METHOD, ElementType.ANNOTATION_TYPE})
@Retention(RetentionPolicy.RUNTIME)
@Inherited
@Documented
public @interface Locked {
    /**
     * The names of the lock, which are acquired together and in sorted order.
     *
     * <pre>{@code
     * @Locked({"account/#{#from}", "account/#{#to}"})
     * }</pre>
     *
     * <p>Expressions in <code>#{…}</code> can use parameters ({@code #id} or {@code #p0}) and beans
     * ({@code @tenant.id()}). An argument's value is only text, and is never evaluated.
     *
     * <p>A collection or an array gives one name for each element. Each name can have one collection.
     * If empty collections leave no name, the call fails.
     *
     * <p>A value must have the same text in all processes. Others, and null, fail the call with an
     * {@link dev.fencelock.InvalidArgumentException}. These types are allowed:
     *
     * <ul>
     *   <li>strings, characters, booleans, enums, {@code UUID} and {@code ObjectId}
     *   <li>whole numbers, and {@code BigDecimal} without its trailing zeros
     *   <li>{@code Instant}, {@code LocalDate}, {@code LocalDateTime}, {@code LocalTime}, {@code
     *       YearMonth} and {@code Year}, in ISO 8601
     * </ul>
     *
     * @return one or more names such as <code>product/#{#id}</code>
     */
    String[] value();

    /**
     * The longest wait for the lock. After it, the call throws {@link
     * dev.fencelock.LockTimeoutException}.
     *
     * @return a time with a unit, such as {@code 5s}; empty = the property {@code fencelock.timeout}
     */
    String timeout() default "";

    /**
     * True to make one attempt, and to skip the method if the lock is taken. A skipped call returns
     * null or an empty {@code Optional}, so the method can't return a primitive. With {@link #minHold},
     * each tick of a scheduled job runs on only one instance.
     *
     * <p>An unreachable backend is still an error. The wait at the fence has {@code
     * fencelock.timeout}, and you can't set {@link #timeout}. If the thread holds the lock, the method
     * runs.
     *
     * @return true to skip instead of waiting
     */
    boolean skipIfLocked() default false;

    /**
     * False for a lock without a fence: for work without a database, for JTA, and for databases
     * that fencelock doesn't know. If such a lock is lost, the next holder doesn't wait for you.
     *
     * @return true if each database transaction of the method raises the fence
     */
    boolean fence() default true;

    /**
     * The number of callers that may be in the method at the same time, over all processes. With
     * more than one, the fence rejects each statement that writes.
     *
     * @return 1 to 1,000,000
     */
    int limit() default 1;

    /**
     * True if the method only reads. Any number of readers run at the same time, and an exclusive
     * lock excludes them. The fence rejects each statement that writes.
     *
     * @return true for a reader
     */
    boolean shared() default false;

    /**
     * The shortest time for which the name stays taken, counted from the acquire. To run a short
     * job on only one instance, also set {@link #skipIfLocked}.
     *
     * @return a time with a unit, such as {@code 1m}; empty = no such time
     */
    String minHold() default "";
}
