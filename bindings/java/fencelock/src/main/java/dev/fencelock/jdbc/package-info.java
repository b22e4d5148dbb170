/**
 * The fence, which keeps the database transactions of a lock's holders apart. Most programs only
 * need {@link dev.fencelock.TransactionRunner} and {@link dev.fencelock.jdbc.Fence#createTable}.
 */
package dev.fencelock.jdbc;
