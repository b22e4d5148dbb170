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
 * proxy is never reported. Calls from inner classes aren't found.
 */
final class SelfCalls {
    private final Map<String, Set<String>> callees = new HashMap<>();

    /** The access flags of each method, from its most specific declaration. */
    private final Map<String, Integer> flags = new HashMap<>();

    /** The methods that have another object of the class, which may be the proxy. */
    private final Set<String> withOtherInstance = new HashSet<>();

    SelfCalls(Class<?> type) {
        LockedPointcut.supertypes(type)
                .filter(each -> !each.getName().startsWith("java."))
                .forEach(each -> read(each, type));
    }

    private void read(Class<?> declaring, Class<?> beanType) {
        String owner = Type.getInternalName(declaring);
        ClassVisitor visitor =
                new ClassVisitor(SpringAsmInfo.ASM_VERSION) {
                    @Override
                    public MethodVisitor visitMethod(
                            int access, String name, String descriptor, String signature, String[] thrown) {
                        flags.putIfAbsent(name + descriptor, access);
                        return (access & Opcodes.ACC_STATIC) != 0
                                ? null
                                : new Body(owner, Type.getInternalName(beanType), name, descriptor);
                    }
                };
        // A generated class has no file.
        try (InputStream file = declaring.getResourceAsStream("/" + owner + ".class")) {
            if (file != null) {
                new ClassReader(file).accept(visitor, ClassReader.SKIP_DEBUG | ClassReader.SKIP_FRAMES);
            }
        } catch (IOException | IllegalArgumentException error) {
            LogFactory.getLog(SelfCalls.class)
                    .warn(declaring + " can't be checked for calls that bypass @Locked: " + error);
        }
    }

    /** Returns the methods that reach a method, directly or through private methods and lambdas. */
    Set<String> callersOf(String method) {
        Set<String> callers = new TreeSet<>();
        collectCallers(method, new HashSet<>(), callers);
        return callers;
    }

    private void collectCallers(String method, Set<String> seen, Set<String> callers) {
        callees.forEach(
                (caller, called) -> {
                    boolean isOnThis =
                            !withOtherInstance.contains(caller) || has(method, Opcodes.ACC_PRIVATE);
                    if (!called.contains(method) || !isOnThis || !seen.add(caller)) {
                        return;
                    }
                    // Spring also calls private methods, for example with @PostConstruct.
                    boolean isHelper =
                            has(caller, Opcodes.ACC_PRIVATE)
                                    && callees.values().stream().anyMatch(each -> each.contains(caller));
                    if (isHelper || has(caller, Opcodes.ACC_BRIDGE)) {
                        collectCallers(caller, seen, callers);
                    } else {
                        callers.add(caller);
                    }
                });
    }

    private boolean has(String method, int flag) {
        return (flags.getOrDefault(method, 0) & flag) != 0;
    }

    /** Collects the calls of one method. */
    private final class Body extends MethodVisitor {
        private final String owner;
        private final String beanType;
        private final String method;
        private final Set<String> called = new HashSet<>();
        private boolean hasOtherInstance;

        Body(String owner, String beanType, String name, String descriptor) {
            super(SpringAsmInfo.ASM_VERSION);
            this.owner = owner;
            this.beanType = beanType;
            this.method = name + descriptor;
            obtains(descriptor.substring(0, descriptor.indexOf(')')));
        }

        /** Notes the types of values that the method gets. */
        private void obtains(String types) {
            hasOtherInstance |= types.contains(owner + ";") || types.contains(beanType + ";");
        }

        @Override
        public void visitFieldInsn(int opcode, String type, String name, String descriptor) {
            obtains(descriptor);
        }

        @Override
        public void visitTypeInsn(int opcode, String type) {
            obtains(type + ";");
        }

        @Override
        public void visitMethodInsn(
                int opcode, String type, String name, String descriptor, boolean isInterface) {
            obtains(descriptor.substring(descriptor.indexOf(')')));
            if (type.equals(owner) || opcode == Opcodes.INVOKESPECIAL && !name.equals("<init>")) {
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

        @Override
        public void visitEnd() {
            callees.computeIfAbsent(method, key -> new HashSet<>()).addAll(called);
            if (hasOtherInstance) {
                withOtherInstance.add(method);
            }
        }
    }
}
