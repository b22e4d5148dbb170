package dev.fencelock.spring;

import java.io.IOException;
import java.io.InputStream;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.apache.commons.logging.LogFactory;
import org.springframework.asm.ClassReader;
import org.springframework.asm.ClassVisitor;
import org.springframework.asm.Handle;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.Opcodes;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;

/**
 * The calls on {@code this} in a class and its supertypes, which bypass the bean's proxy. A method
 * is identified by its name and its descriptor.
 *
 * <p>A call counts only if its method has no other object of the class, so a call on an injected
 * proxy is never reported. The code of an inner class belongs to the method that instantiates it.
 */
final class SelfCalls {
    private final Class<?> beanClass;
    private final Map<String, Set<String>> callees = new HashMap<>();

    /** The access flags of each method, from its most specific declaration. */
    private final Map<String, Integer> flags = new HashMap<>();

    /** The methods that have another object of the class, which may be the proxy. */
    private final Set<String> withOtherInstance = new HashSet<>();

    SelfCalls(Class<?> beanClass) {
        this.beanClass = beanClass;
        Reflection.supertypes(beanClass)
                .filter(type -> !type.getName().startsWith("java."))
                .map(Type::getInternalName)
                .forEach(owner -> read(owner, (access, name, types) -> declare(owner, access, name, types)));
    }

    /** Returns the visitor for a method's code, or null to skip the method. */
    private interface Methods {
        MethodVisitor visit(int access, String name, String descriptor);
    }

    private void read(String type, Methods methods) {
        ClassVisitor visitor =
                new ClassVisitor(SpringAsmInfo.ASM_VERSION) {
                    @Override
                    public MethodVisitor visitMethod(
                            int access, String name, String descriptor, String signature, String[] thrown) {
                        return methods.visit(access, name, descriptor);
                    }
                };
        // A generated class has no file.
        try (InputStream file = beanClass.getResourceAsStream("/" + type + ".class")) {
            if (file != null) {
                new ClassReader(file).accept(visitor, ClassReader.SKIP_DEBUG | ClassReader.SKIP_FRAMES);
            }
        } catch (IOException | IllegalArgumentException error) {
            LogFactory.getLog(SelfCalls.class)
                    .warn(type + " can't be checked for calls that bypass @Locked: " + error);
        }
    }

    private Body declare(String owner, int access, String name, String descriptor) {
        // On Java 8, inner classes reach private methods through these.
        boolean isAccessor = name.startsWith("access$");
        flags.putIfAbsent(name + descriptor, isAccessor ? Opcodes.ACC_PRIVATE : access);
        if ((access & Opcodes.ACC_STATIC) != 0 && !isAccessor) {
            return null;
        }
        return new Body(owner, name + descriptor).withParameters(descriptor);
    }

    /** Returns the methods that reach a method, directly or through private methods and lambdas. */
    Set<String> callersOf(String method) {
        Set<String> callers = new TreeSet<>();
        collectCallers(method, new HashSet<>(), callers);
        return callers;
    }

    private void collectCallers(String method, Set<String> seen, Set<String> callers) {
        for (String caller : callees.keySet()) {
            boolean isOnThis = !withOtherInstance.contains(caller) || has(method, Opcodes.ACC_PRIVATE);
            if (!callees.get(caller).contains(method) || !isOnThis || !seen.add(caller)) {
                continue;
            }
            // Spring also calls private methods, for example with @PostConstruct.
            boolean isHelper =
                    has(caller, Opcodes.ACC_PRIVATE)
                            && callees.values().stream().anyMatch(called -> called.contains(caller));
            if (isHelper || has(caller, Opcodes.ACC_BRIDGE)) {
                collectCallers(caller, seen, callers);
            } else {
                callers.add(caller);
            }
        }
    }

    private boolean has(String method, int flag) {
        return (flags.getOrDefault(method, 0) & flag) != 0;
    }

    /** Collects the calls of one method. */
    private final class Body extends MethodVisitor {
        private final String owner;
        private final String method;
        private final Set<String> called;
        private final Set<String> innerClasses = new HashSet<>();

        Body(String owner, String method) {
            super(SpringAsmInfo.ASM_VERSION);
            this.owner = owner;
            this.method = method;
            this.called = callees.computeIfAbsent(method, key -> new HashSet<>());
        }

        Body withParameters(String descriptor) {
            obtains(descriptor.substring(0, descriptor.indexOf(')')));
            return this;
        }

        /** Notes the types of values that the method gets. */
        private void obtains(String types) {
            if (types.contains(owner + ";") || types.contains(Type.getDescriptor(beanClass))) {
                withOtherInstance.add(method);
            }
        }

        @Override
        public void visitFieldInsn(int opcode, String type, String name, String descriptor) {
            if (!name.startsWith("this$")) {
                obtains(descriptor);
            }
        }

        @Override
        public void visitTypeInsn(int opcode, String type) {
            obtains("L" + type + ";");
            if (opcode == Opcodes.NEW && type.startsWith(owner + "$") && innerClasses.add(type)) {
                read(type, (access, name, types) -> name.equals("<init>") ? null : withParameters(types));
            }
        }

        @Override
        public void visitMethodInsn(
                int opcode, String type, String name, String descriptor, boolean isInterface) {
            obtains(descriptor.substring(descriptor.indexOf(')')));
            boolean isSuperCall = opcode == Opcodes.INVOKESPECIAL && !type.startsWith(owner + "$");
            if (type.equals(owner) || isSuperCall) {
                called.add(name + descriptor);
            }
        }

        /** Counts a lambda or a method reference as a call, if it is bound to an object. */
        @Override
        public void visitInvokeDynamicInsn(
                String name, String descriptor, Handle bootstrap, Object... arguments) {
            for (Object argument : arguments) {
                if (argument instanceof Handle && descriptor.startsWith("(L" + owner + ";")) {
                    called.add(((Handle) argument).getName() + ((Handle) argument).getDesc());
                }
            }
        }
    }
}
