/** Exports the stats of a client to Micrometer. */
package dev.fencelock.micrometer;
