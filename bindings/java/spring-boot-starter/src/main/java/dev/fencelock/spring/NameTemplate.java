package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.springframework.expression.EvaluationContext;
import org.springframework.expression.EvaluationException;
import org.springframework.expression.Expression;
import org.springframework.expression.ExpressionParser;
import org.springframework.expression.ParseException;
import org.springframework.expression.ParserContext;
import org.springframework.expression.common.CompositeStringExpression;
import org.springframework.expression.spel.SpelCompilerMode;
import org.springframework.expression.spel.SpelNode;
import org.springframework.expression.spel.SpelParserConfiguration;
import org.springframework.expression.spel.ast.CompoundExpression;
import org.springframework.expression.spel.ast.PropertyOrFieldReference;
import org.springframework.expression.spel.ast.VariableReference;
import org.springframework.expression.spel.standard.SpelExpression;
import org.springframework.expression.spel.standard.SpelExpressionParser;

/** One parsed name of {@link Locked}: text with expressions in between. */
final class NameTemplate {
    /** Compiled expressions would bypass {@link NameValues}. */
    private static final ExpressionParser PARSER =
            new SpelExpressionParser(new SpelParserConfiguration(SpelCompilerMode.OFF, null));

    /** Finds SpEL as {@code @Cacheable} takes it, and the gaps of format strings, in a {@link #pattern}. */
    private static final Pattern BARE_EXPRESSION =
            Pattern.compile("#[\\p{L}_]|^'|^@[^*]|@\\w+\\.\\w+\\(|\\bT\\(|%[sd]|\\{\\d*}");

    /** Finds a gap as {@code @GetMapping} takes it. Without a parameter, it is a Redis hash tag. */
    private static final Pattern PATH_VARIABLE = Pattern.compile("\\{(\\w+)[.}]");

    /** The start of each error message. */
    private final String label;

    private final List<Expression> parts;

    /** Parses a name whose placeholders are resolved. */
    NameTemplate(String source) {
        this(source, "lock \"" + source + "\"");
    }

    /** Parses the text of another attribute. */
    NameTemplate(String source, String label) {
        this.label = label;
        try {
            Expression parsed = PARSER.parseExpression(source, ParserContext.TEMPLATE_EXPRESSION);
            parts = parsed instanceof CompositeStringExpression composite
                    ? List.of(composite.getExpressions())
                    : List.of(parsed);
        } catch (ParseException error) {
            throw new InvalidArgumentException(quote(error.getSimpleMessage()));
        }
    }

    /** Returns the name with an asterisk for each expression. */
    String pattern() {
        return parts.stream()
                .map(part -> part instanceof SpelExpression ? "*" : part.getExpressionString())
                .collect(Collectors.joining());
    }

    /** Returns true if the name has no expression. */
    boolean isConstant() {
        return parts.stream().noneMatch(SpelExpression.class::isInstance);
    }

    /** Returns the names for one call: one, or one for each element of a collection. */
    List<String> evaluate(EvaluationContext context) {
        List<String> names = List.of("");
        int collections = 0;
        for (Expression part : parts) {
            try {
                Object value = part.getValue(context);
                if (value != null && NameValues.isMultiple(value.getClass()) && ++collections > 1) {
                    throw new InvalidArgumentException(
                            "a name can contain only one collection. Give each collection a name of its own");
                }
                names = append(names, NameValues.texts(value));
            } catch (EvaluationException | InvalidArgumentException error) {
                throw new InvalidArgumentException(
                        quote("in #{" + part.getExpressionString() + "}, " + error.getMessage()));
            }
        }
        return names;
    }

    /** Returns the value of a template that is only one expression. */
    Object evaluateAlone(EvaluationContext context) {
        try {
            return parts.getFirst().getValue(context);
        } catch (EvaluationException | InvalidArgumentException error) {
            throw new InvalidArgumentException(quote(error.getMessage()));
        }
    }

    private static List<String> append(List<String> names, List<String> texts) {
        List<String> longer = new ArrayList<>();
        names.forEach(name -> texts.forEach(text -> longer.add(name + text)));
        return longer;
    }

    /** Returns the mistakes that could give a wrong name without an error, for a method with these variables. */
    List<String> findMistakes(Set<String> variables) {
        List<String> mistakes = new ArrayList<>();
        checkText(pattern(), variables, mistakes);
        for (Expression part : parts) {
            if (part instanceof SpelExpression expression) {
                SpelNode root = expression.getAST();
                checkStart(root, mistakes);
                checkVariables(root, variables, mistakes);
            }
        }
        return mistakes;
    }

    private void checkText(String text, Set<String> variables, List<String> mistakes) {
        boolean isExpression = BARE_EXPRESSION.matcher(text).find();
        for (Matcher gap = PATH_VARIABLE.matcher(text); gap.find(); ) {
            isExpression |= variables.contains(gap.group(1));
        }
        if (isExpression) {
            mistakes.add(quote("only #{...} is evaluated, so all calls would lock this literal name. Write the"
                    + " name like product/#{#id}"));
        }
    }

    /** Finds a parameter as MyBatis takes it, which SpEL would look up in the bean. */
    private void checkStart(SpelNode root, List<String> mistakes) {
        SpelNode first = root instanceof CompoundExpression ? root.getChild(0) : root;
        if (first instanceof PropertyOrFieldReference) {
            String name = first.toStringAST();
            mistakes.add(quote(name + " is unknown. Write #" + name + " for a parameter, or @" + name + " for a bean"));
        }
    }

    /** Finds unknown variables, which SpEL would take for null. */
    private void checkVariables(SpelNode node, Set<String> variables, List<String> mistakes) {
        if (node instanceof VariableReference) {
            String name = node.toStringAST().substring(1);
            if (!variables.contains(name) && !name.equals("root") && !name.equals("this")) {
                mistakes.add(quote("#" + name + " is unknown. " + describeVariables(variables)));
            }
        }
        for (int i = 0; i < node.getChildCount(); i++) {
            checkVariables(node.getChild(i), variables, mistakes);
        }
    }

    private static String describeVariables(Set<String> variables) {
        if (variables.isEmpty()) {
            return "The method has no parameters";
        }
        String named =
                variables.stream().filter(name -> !name.matches("[ap]\\d+")).collect(Collectors.joining(", #"));
        return named.isEmpty()
                ? "Compile with -parameters, or write #p0 for the first parameter"
                : "The method has #" + named;
    }

    private String quote(String mistake) {
        return label + ": " + mistake;
    }
}
