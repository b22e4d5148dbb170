/** The fence on the connection or session that Spring has bound. These classes aren't meant for applications. */
package dev.fencelock.spring.fence;
