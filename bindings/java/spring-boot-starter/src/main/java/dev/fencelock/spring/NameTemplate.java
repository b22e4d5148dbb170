package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.core.ResolvableType;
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
import org.springframework.expression.spel.ast.BeanReference;
import org.springframework.expression.spel.ast.CompoundExpression;
import org.springframework.expression.spel.ast.FunctionReference;
import org.springframework.expression.spel.ast.Indexer;
import org.springframework.expression.spel.ast.InlineMap;
import org.springframework.expression.spel.ast.Projection;
import org.springframework.expression.spel.ast.PropertyOrFieldReference;
import org.springframework.expression.spel.ast.Selection;
import org.springframework.expression.spel.ast.VariableReference;
import org.springframework.expression.spel.standard.SpelExpression;
import org.springframework.expression.spel.standard.SpelExpressionParser;

/** One parsed name of {@link Locked}: text with expressions in between. */
final class NameTemplate {
    /** Compiled expressions would bypass {@link NameValues}. */
    private static final ExpressionParser PARSER =
            new SpelExpressionParser(new SpelParserConfiguration(SpelCompilerMode.OFF, null));

    /** Finds SpEL as {@code @Cacheable} takes it, and the gaps of format strings. */
    private static final Pattern BARE_EXPRESSION =
            Pattern.compile("#[\\p{L}_]|^'|^@|@\\w+\\.\\w+\\(|\\bT\\(|%[sd]|\\{\\d*}");

    /** Finds a gap as {@code @GetMapping} takes it. Without a parameter, it is a Redis hash tag. */
    private static final Pattern PATH_VARIABLE = Pattern.compile("\\{(\\w+)[.}]");

    private final String source;
    private final List<Expression> parts;

    /** Parses a name whose placeholders are resolved. */
    NameTemplate(String source) {
        this.source = source;
        try {
            Expression parsed = PARSER.parseExpression(source, ParserContext.TEMPLATE_EXPRESSION);
            parts =
                    parsed instanceof CompositeStringExpression
                            ? Arrays.asList(((CompositeStringExpression) parsed).getExpressions())
                            : Collections.singletonList(parsed);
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

    /** Returns the names for one call: one, or one for each element of a collection. */
    List<String> evaluate(EvaluationContext context) {
        List<String> names = Collections.singletonList("");
        boolean hasCollection = false;
        for (Expression part : parts) {
            try {
                Object value = part.getValue(context);
                if (value != null && NameValues.isMultiple(value.getClass())) {
                    rejectSecondCollection(hasCollection);
                    hasCollection = true;
                }
                names = append(names, NameValues.texts(value));
            } catch (EvaluationException | InvalidArgumentException error) {
                throw new InvalidArgumentException(describe(part, error));
            }
        }
        return names;
    }

    private static List<String> append(List<String> names, List<String> texts) {
        List<String> longer = new ArrayList<>();
        names.forEach(name -> texts.forEach(text -> longer.add(name + text)));
        return longer;
    }

    private static void rejectSecondCollection(boolean hasCollection) {
        if (hasCollection) {
            throw new InvalidArgumentException(
                    "a name can contain only one collection. Give each collection a name of its own");
        }
    }

    /**
     * Returns the mistakes that show without a call.
     *
     * @param variables the types of the parameters, under each of their names
     */
    List<String> findMistakes(Map<String, ResolvableType> variables, BeanFactory beans) {
        List<String> mistakes = new ArrayList<>();
        boolean hasCollection = false;
        for (Expression part : parts) {
            if (!(part instanceof SpelExpression)) {
                checkText(part.getExpressionString(), variables, mistakes);
                continue;
            }
            SpelNode root = ((SpelExpression) part).getAST();
            checkReferences(root, true, variables, beans, mistakes);
            ResolvableType type =
                    root instanceof VariableReference ? variables.get(nameOf(root)) : null;
            try {
                if (type != null && NameValues.isMultiple(type.toClass())) {
                    rejectSecondCollection(hasCollection);
                    hasCollection = true;
                }
                if (type != null) {
                    NameValues.checkType(type);
                }
            } catch (InvalidArgumentException error) {
                mistakes.add(describe(part, error));
            }
        }
        return mistakes;
    }

    private void checkText(String text, Map<String, ?> variables, List<String> mistakes) {
        boolean isExpression = BARE_EXPRESSION.matcher(text).find();
        for (Matcher gap = PATH_VARIABLE.matcher(text); gap.find(); ) {
            isExpression |= variables.containsKey(gap.group(1));
        }
        if (isExpression) {
            mistakes.add(
                    quote("only #{...} is evaluated, so all calls would lock this very text. Write the"
                            + " name like product/#{#id}"));
        }
    }

    /** Checks the variables, beans and properties that an expression refers to. */
    private void checkReferences(
            SpelNode node,
            boolean appliesToRoot,
            Map<String, ?> variables,
            BeanFactory beans,
            List<String> mistakes) {
        if (node instanceof VariableReference || node instanceof FunctionReference) {
            String name = nameOf(node);
            if (!variables.containsKey(name) && !name.equals("root") && !name.equals("this")) {
                mistakes.add(quote("#" + name + " is unknown. " + describeVariables(variables)));
            }
        } else if (node instanceof BeanReference && !beans.containsBean(nameOf(node))) {
            mistakes.add(quote("there is no bean " + nameOf(node)));
        } else if (node instanceof PropertyOrFieldReference && appliesToRoot) {
            String name = ((PropertyOrFieldReference) node).getName();
            mistakes.add(
                    quote(name + " is unknown. Write #" + name + " for a parameter, or @" + name
                            + " for a bean"));
        }
        boolean hasOwnScope =
                node instanceof Projection
                        || node instanceof Selection
                        || node instanceof Indexer
                        || node instanceof InlineMap;
        for (int i = 0; i < node.getChildCount(); i++) {
            SpelNode child = node.getChild(i);
            boolean isMember =
                    node instanceof CompoundExpression && i > 0 && child instanceof PropertyOrFieldReference;
            checkReferences(
                    child, appliesToRoot && !hasOwnScope && !isMember, variables, beans, mistakes);
        }
    }

    private static String describeVariables(Map<String, ?> variables) {
        if (variables.isEmpty()) {
            return "The method has no parameters";
        }
        String named =
                variables.keySet().stream()
                        .filter(name -> !name.matches("[ap]\\d+"))
                        .collect(Collectors.joining(", #"));
        return named.isEmpty()
                ? "Compile with -parameters, or write #p0 for the first parameter"
                : "The method has #" + named;
    }

    /** Returns the name of a variable or a bean, without its sign and quotes. */
    private static String nameOf(SpelNode reference) {
        return reference.toStringAST().replaceAll("^[#@&]+|'", "");
    }

    private String describe(Expression part, RuntimeException error) {
        return quote("in #{" + part.getExpressionString() + "}, " + error.getMessage());
    }

    private String quote(String mistake) {
        return "lock \"" + source + "\": " + mistake;
    }
}
