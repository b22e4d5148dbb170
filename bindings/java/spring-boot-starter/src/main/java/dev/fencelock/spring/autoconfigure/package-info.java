/** The client, its properties and the beans for other libraries. These classes aren't meant for applications. */
package dev.fencelock.spring.autoconfigure;
