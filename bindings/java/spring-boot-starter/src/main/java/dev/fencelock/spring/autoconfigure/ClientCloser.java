package dev.fencelock.spring.autoconfigure;

import dev.fencelock.Fencelock;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.AbstractBeanDefinition;
import org.springframework.beans.factory.support.MergedBeanDefinitionPostProcessor;
import org.springframework.beans.factory.support.RootBeanDefinition;

/**
 * Closes the {@link Fencelock} beans in place of Spring, so that a shutdown never frees the lock of a
 * running method.
 *
 * <p>Spring creates a {@code BeanFactoryPostProcessor} before the other beans, and so destroys it after
 * them. By then, all executors have waited for their tasks.
 */
final class ClientCloser implements BeanFactoryPostProcessor, DisposableBean {
    private final Set<String> names = ConcurrentHashMap.newKeySet();
    private final List<Fencelock> clients = new CopyOnWriteArrayList<>();

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory beans) {
        // Another post-processor may need a client before Spring has registered them all.
        beans.addBeanPostProcessor(new Processor());
    }

    private static boolean wouldBeClosed(RootBeanDefinition definition) {
        String method = definition.getDestroyMethodName();
        return method == null || method.equals(AbstractBeanDefinition.INFER_METHOD) || method.equals("close");
    }

    @Override
    public void destroy() {
        for (Fencelock client : clients) {
            if (!client.closeIfIdle()) {
                LogFactory.getLog(ClientCloser.class)
                        .warn("The application context has closed while locks are held. fencelock keeps them"
                                + " until they are released or the process exits");
            }
        }
    }

    /** Isn't a bean, or Spring would count it twice and warn that no bean is fully processed. */
    private final class Processor implements MergedBeanDefinitionPostProcessor {
        @Override
        public void postProcessMergedBeanDefinition(RootBeanDefinition definition, Class<?> type, String name) {
            if (type == Fencelock.class && definition.isSingleton() && wouldBeClosed(definition)) {
                definition.setDestroyMethodName("");
                names.add(name);
            }
        }

        @Override
        public Object postProcessBeforeInitialization(Object bean, String name) {
            if (bean instanceof Fencelock && names.contains(name)) {
                clients.add((Fencelock) bean);
            }
            return bean;
        }
    }
}
