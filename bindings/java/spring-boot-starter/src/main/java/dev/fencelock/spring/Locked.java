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
 * <p>Other holders wait for the commit even if the lock is lost before. The method can also be
 * {@code @Async}, and it can call several transactional methods on its thread.
 *
 * <p>Like {@code @Transactional}, the annotation has no effect on calls from inside the same
 * object. Use {@link Locks} there.
 */
@Target({ElementType.METHOD, ElementType.ANNOTATION_TYPE})
@Retention(RetentionPolicy.RUNTIME)
@Inherited
@Documented
public @interface Locked {
    /**
     * The name of the lock. Expressions in <code>#{…}</code> can use the method's parameters.
     *
     * @return a name such as <code>product/#{#id}</code>
     */
    String value();

    /**
     * The longest wait for the lock.
     *
     * @return a time such as {@code 5s}; empty = the property {@code fencelock.timeout}
     */
    String timeout() default "";

    /**
     * False for a lock without a fence: for work without a database, for JTA, and for databases
     * that fencelock doesn't know. If such a lock is lost, the next holder doesn't wait for you.
     *
     * @return true if each database transaction of the method raises the fence
     */
    boolean fence() default true;

    /**
     * The number of callers that may be in the method at the same time, over all processes. With
     * more than one, only read-only transactions can begin under the lock.
     *
     * @return 1 to 1,000,000
     */
    int limit() default 1;

    /**
     * True if the method only reads. Any number of readers run at the same time, and an exclusive
     * lock excludes them. Only read-only transactions can begin under the lock.
     *
     * @return true for a reader
     */
    boolean shared() default false;

    /**
     * The shortest time for which the name stays taken, counted from the acquire. To run a short
     * job on only one server, also set {@code timeout} to {@code 0s}.
     *
     * @return a time such as {@code 1m}; empty = no such time
     */
    String minHold() default "";
}
