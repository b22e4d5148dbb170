/** Exports the numbers of a client to Micrometer. */
package dev.fencelock.micrometer;
