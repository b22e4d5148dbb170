package dev.fencelock.spring;

import dev.fencelock.FencelockException;
import dev.fencelock.Internals;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockOptions;
import dev.fencelock.spring.autoconfigure.FencelockProperties;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.context.expression.BeanFactoryResolver;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.core.ResolvableType;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.expression.EvaluationContext;
import org.springframework.expression.spel.support.StandardEvaluationContext;
import org.springframework.expression.spel.support.StandardTypeLocator;
import org.springframework.scheduling.annotation.Async;

/** The parsed and checked {@link Locked} of one method. It can only be used if it has no mistakes. */
final class LockedMethod {
    private static final int MAX_GROUP_BYTES = 256;

    final Method method;
    final LockSettings settings;
    final boolean isAsync;
    final Warnings warnings;

    /** The result of a call that is skipped because its lock is taken. */
    final Object skippedResult;

    /** The mistakes in the annotation and in the method's signature. */
    final List<String> mistakes = new ArrayList<>();

    private final ConfigurableListableBeanFactory beans;
    private final List<NameTemplate> names = new ArrayList<>();

    /** The index of the parameter for each variable. */
    private final Map<String, Integer> variables = new LinkedHashMap<>();

    /** Holds the parts that all calls share, because they cache their reflection. */
    private final StandardEvaluationContext shared = new StandardEvaluationContext();

    /** The expression that gives each call its limit, or null. */
    private LimitTemplate limitOfCall;

    /** Parses one of the methods that {@link LockedPointcut#methodsOf} returns for the type. */
    LockedMethod(Method method, Class<?> type, ConfigurableListableBeanFactory beans) {
        this.method = method;
        this.beans = beans;
        warnings = new Warnings("@Locked on " + describe(method));
        isAsync = AnnotatedElementUtils.hasAnnotation(method, Async.class)
                || AnnotatedElementUtils.hasAnnotation(type, Async.class);
        shared.setBeanResolver(new BeanFactoryResolver(beans));
        shared.setTypeConverter(new NameValues());
        shared.setTypeLocator(new StandardTypeLocator(beans.getBeanClassLoader()));

        List<Method> declarations = LockedPointcut.methodsOf(type).get(method);
        Locked locked = findAnnotation(declarations);
        findVariables(declarations);
        parseNames(locked.value());
        settings = parseSettings(locked);
        checkResult(type);
        skippedResult = emptyValue(ResolvableType.forMethodReturnType(method, type));
    }

    /** Returns the annotation that no subtype overrides. */
    private Locked findAnnotation(List<Method> declarations) {
        List<Locked> nearest = declarations.stream()
                .filter(each -> declarations.stream().noneMatch(other -> overrides(other, each)))
                .map(each -> AnnotatedElementUtils.getAllMergedAnnotations(each, Locked.class))
                .flatMap(Set::stream)
                .distinct()
                .toList();
        if (nearest.size() > 1) {
            mistakes.add("the method has different @Locked annotations. Put all names in one of them");
        }
        return nearest.getFirst();
    }

    private static boolean overrides(Method method, Method other) {
        return method.getDeclaringClass() != other.getDeclaringClass()
                && other.getDeclaringClass().isAssignableFrom(method.getDeclaringClass());
    }

    /** Prefers the names next to the annotation, because an implementation may rename parameters. */
    private void findVariables(List<Method> declarations) {
        for (int i = 0; i < method.getParameterCount(); i++) {
            variables.put("p" + i, i);
            variables.put("a" + i, i);
        }
        String[] parameters = Stream.concat(declarations.stream(), Stream.of(method))
                .map(new DefaultParameterNameDiscoverer()::getParameterNames)
                .filter(Objects::nonNull)
                .findFirst()
                .orElse(new String[0]);
        for (int i = 0; i < parameters.length; i++) {
            variables.put(parameters[i], i);
        }
    }

    private void parseNames(String[] sources) {
        if (sources.length == 0) {
            mistakes.add("the annotation has no name. Write one like product/#{#id}");
        }
        for (String source : sources) {
            collect(mistakes, () -> {
                NameTemplate name = new NameTemplate(resolvePlaceholders(source));
                mistakes.addAll(name.findMistakes(variables.keySet()));
                names.add(name);
            });
        }
    }

    /** Only sees the annotation's own text, so an argument is never taken for a placeholder. */
    private String resolvePlaceholders(String text) {
        for (String name : variables.keySet()) {
            // The environment has properties such as "user" and "path".
            if (text.contains("${" + name + "}")) {
                throw new InvalidArgumentException(
                        "\"" + text + "\": ${" + name + "} is a property. Write #{#" + name + "} for the parameter");
            }
        }
        String resolved;
        try {
            resolved = beans.resolveEmbeddedValue(text);
        } catch (IllegalArgumentException unresolved) {
            resolved = null;
        }
        if (resolved == null || resolved.contains("${")) {
            throw new InvalidArgumentException("\"" + text + "\": a placeholder can't be resolved. Set its property");
        }
        return resolved;
    }

    private LockSettings parseSettings(Locked locked) {
        LockOptions options = LockOptions.defaults()
                .minHold(parseTime("minHold", locked.minHold()))
                .maxHold(parseTime("maxHold", locked.maxHold()))
                .fair(locked.fair());
        if (names.size() == 1 && isOwnGroup(names.getFirst())) {
            options = options.group(names.getFirst().pattern());
        }
        if (locked.skipIfLocked()) {
            options = Internals.forJob(options);
        }
        if (locked.shared()) {
            options = options.shared();
        }
        int limit = parseLimit(locked);
        if (limit != 1) {
            options = options.limit(limit);
        }
        if (locked.skipIfLocked() && !locked.timeout().isEmpty()) {
            mistakes.add("skipIfLocked makes one attempt, so it can't have a timeout. Remove one of them");
        }
        if (locked.fence() && (locked.shared() || limit != 1)) {
            mistakes.add("the fence needs an exclusive lock. Remove either fence, or shared and limit");
        }
        Duration timeout = parseTime("timeout", locked.timeout());
        return new LockSettings(options, locked.fence(), timeout, locked.skipIfLocked());
    }

    /** Returns 1 for a mistake. For an expression, it returns 2 as a stand-in, so that the checks see a semaphore. */
    private int parseLimit(Locked locked) {
        String source = locked.limitString();
        if (source.isEmpty()) {
            return locked.limit();
        }
        if (locked.limit() != 1) {
            mistakes.add("the annotation has both limit and limitString. Remove one of them");
        }
        try {
            LimitTemplate template = new LimitTemplate(source, resolvePlaceholders(source));
            Integer constant = template.constant();
            if (constant != null) {
                return constant;
            }
            mistakes.addAll(template.findMistakes(variables.keySet()));
            limitOfCall = template;
            return 2;
        } catch (InvalidArgumentException mistake) {
            mistakes.add(mistake.getMessage());
            return 1;
        }
    }

    /** Returns true for a valid group that the core would leave without one, although it can't be an id. */
    private static boolean isOwnGroup(NameTemplate name) {
        String text = name.pattern();
        return name.isConstant()
                && !text.matches("(?s)[^/:]+[/:].*")
                && text.getBytes(StandardCharsets.UTF_8).length <= MAX_GROUP_BYTES
                && text.chars().noneMatch(Character::isISOControl);
    }

    /** Returns null for an empty text, and for a mistake. */
    private Duration parseTime(String attribute, String source) {
        try {
            String text = resolvePlaceholders(source).trim();
            if (!FencelockProperties.lacksUnit(text)) {
                return text.isEmpty() ? null : DurationStyle.detectAndParse(text);
            }
        } catch (InvalidArgumentException unresolved) {
            mistakes.add(attribute + " " + unresolved.getMessage());
            return null;
        } catch (IllegalArgumentException malformed) {
            // The message below also covers this.
        }
        mistakes.add(attribute + " \"" + source + "\" isn't a duration with a unit, such as 500ms, 5s or 1m");
        return null;
    }

    private void checkResult(Class<?> type) {
        Class<?> declared = method.getReturnType();
        if (settings.skipsIfLocked() && declared.isPrimitive() && declared != void.class && declared != boolean.class) {
            mistakes.add("a skipped call has no " + declared + " to return. Return void, a boolean or an Optional");
        }
        ResolvableType result = ResolvableType.forMethodReturnType(method, type);
        if (isAsync && Future.class.isAssignableFrom(declared)) {
            result = result.as(Future.class).getGeneric();
        }
        Class<?> deferred = DeferredWork.findInType(result);
        if (deferred != null) {
            mistakes.add(DeferredWork.describe(deferred));
        }
        if (Arrays.stream(method.getParameterTypes())
                .anyMatch(parameter -> parameter.getName().equals("kotlin.coroutines.Continuation"))) {
            mistakes.add("a suspend function can continue on another thread, outside the lock. Move its work to"
                    + " a function that blocks, and annotate that function, or use NamedLock.withLockAsync instead");
        }
    }

    private static Object emptyValue(ResolvableType result) {
        Class<?> type = result.toClass();
        if (type == Future.class || type == CompletableFuture.class) {
            return CompletableFuture.completedFuture(emptyValue(result.getGeneric()));
        }
        if (type == boolean.class || type == Boolean.class) {
            return false;
        }
        return type == Optional.class ? Optional.empty() : null;
    }

    /** Returns the names and options that the client rejects. This needs no I/O. */
    List<String> checkRanges(LockFactory locks) {
        List<String> rejected = new ArrayList<>();
        for (NameTemplate name : names) {
            collect(rejected, () -> locks.lock(List.of(name.pattern()), LockOptions.defaults()));
        }
        List<String> any = List.of("*");
        collect(rejected, () -> locks.lock(any, LockOptions.defaults().timeout(settings.timeout())));
        collect(rejected, () -> locks.lock(any, settings.options()));
        return rejected;
    }

    private static void collect(List<String> mistakes, Runnable check) {
        try {
            check.run();
        } catch (FencelockException mistake) {
            mistakes.add(mistake.getMessage());
        }
    }

    /** Returns the variables and beans that the expressions of one call can use. */
    EvaluationContext context(Object bean, Object[] arguments) {
        StandardEvaluationContext context = new StandardEvaluationContext(bean);
        context.setBeanResolver(shared.getBeanResolver());
        context.setTypeConverter(shared.getTypeConverter());
        context.setTypeLocator(shared.getTypeLocator());
        context.setPropertyAccessors(shared.getPropertyAccessors());
        variables.forEach((name, index) -> context.setVariable(name, arguments[index]));
        return context;
    }

    /** Returns the settings of a call, with its limit. */
    LockSettings settings(EvaluationContext context) {
        return limitOfCall == null ? settings : settings.withLimit(limitOfCall.evaluate(context));
    }

    /** Returns the names that a call locks, sorted and without duplicates. */
    List<String> names(EvaluationContext context) {
        Set<String> all = new TreeSet<>();
        names.forEach(name -> all.addAll(name.evaluate(context)));
        if (all.isEmpty()) {
            throw new InvalidArgumentException(
                    "lock \"" + names.getFirst().pattern() + "\": the collection is empty, so " + describe(method)
                            + " would run without a lock. Handle an empty collection before the call");
        }
        return List.copyOf(all);
    }

    static String describe(Method method) {
        String name = method.getDeclaringClass().getName() + "." + method.getName();
        return Arrays.stream(method.getParameterTypes())
                .map(Class::getSimpleName)
                .collect(Collectors.joining(", ", name + "(", ")"));
    }

    /** Returns the message for the mistakes of a method or a class. */
    static String describe(String place, Collection<String> mistakes) {
        return "@Locked on " + place + ":\n  - " + String.join("\n  - ", mistakes);
    }
}
