package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import java.util.List;
import java.util.Set;
import org.springframework.expression.EvaluationContext;

/** The parsed {@link Locked#limitString}: a number, or one expression. */
final class LimitTemplate {
    private static final int MAX_LIMIT = 1_000_000;

    private final String label;
    private final NameTemplate template;

    /** Parses a text whose placeholders are resolved. */
    LimitTemplate(String source, String resolved) {
        label = "limitString \"" + source + "\"";
        template = new NameTemplate(resolved.trim(), label);
    }

    /** Returns the limit, or null if it depends on the call. */
    Integer constant() {
        return template.isConstant() || !template.pattern().equals("*") ? parse(template.pattern()) : null;
    }

    /** Returns the mistakes in the expression, for a method with these variables. */
    List<String> findMistakes(Set<String> variables) {
        return template.findMistakes(variables);
    }

    /** Returns the limit for one call. */
    int evaluate(EvaluationContext context) {
        return parse(String.valueOf(template.evaluateAlone(context)));
    }

    private int parse(String text) {
        try {
            int limit = Integer.parseInt(text.trim());
            if (limit >= 1 && limit <= MAX_LIMIT) {
                return limit;
            }
        } catch (NumberFormatException malformed) {
            // The message below also covers this.
        }
        throw new InvalidArgumentException(label + ": \"" + text + "\" isn't an integer from 1 to 1,000,000. Give it"
                + " such a number, from a property like ${export.limit} or one expression like #{#plan.limit}");
    }
}
