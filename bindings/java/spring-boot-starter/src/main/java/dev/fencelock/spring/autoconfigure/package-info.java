/** The client, its properties and the beans for other libraries. These classes are internal. */
package dev.fencelock.spring.autoconfigure;
