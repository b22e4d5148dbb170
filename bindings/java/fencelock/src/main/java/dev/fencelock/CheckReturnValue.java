package dev.fencelock;

/**
 * Marks a method that does nothing unless you use its result. Error Prone and IntelliJ recognize the
 * annotation by its simple name, but IntelliJ doesn't on a class.
 */
@interface CheckReturnValue {}
