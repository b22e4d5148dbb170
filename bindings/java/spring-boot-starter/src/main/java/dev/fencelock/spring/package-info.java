/**
 * fencelock for Spring Boot: a lock around your transactions.
 *
 * <p>Begin with {@link dev.fencelock.spring.Locked}.
 */
package dev.fencelock.spring;
