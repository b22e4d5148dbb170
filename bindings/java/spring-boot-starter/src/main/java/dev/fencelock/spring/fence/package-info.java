/** The fence on the connection or session that Spring has bound. These classes are internal. */
package dev.fencelock.spring.fence;
