package dev.fencelock.spring.fence;

import java.lang.reflect.Method;
import java.util.Collection;
import org.hibernate.Session;
import org.mybatis.spring.SqlSessionHolder;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** The sessions of JPA and MyBatis that Spring has bound to the thread. Both libraries are optional. */
public final class OrmSessions {
    private static final boolean HAS_JPA =
            TransactionFence.isPresent("org.springframework.orm.jpa.EntityManagerHolder");
    private static final boolean HAS_HIBERNATE = TransactionFence.isPresent("org.hibernate.Session");
    private static final boolean HAS_MYBATIS = TransactionFence.isPresent("org.mybatis.spring.SqlSessionHolder");

    private OrmSessions() {}

    /** Returns true if an {@code EntityManager} from before the call is still in use, and may have entities. */
    public static boolean hasEntities(Collection<Object> olderHolders) {
        return TransactionSynchronizationManager.getResourceMap().values().stream()
                .filter(holder -> HAS_JPA && holder instanceof EntityManagerHolder && olderHolders.contains(holder))
                .anyMatch(OrmSessions::mayHaveEntities);
    }

    private static boolean mayHaveEntities(Object holder) {
        // The getter's type is in `javax` or `jakarta`, so one jar can't link to it.
        Method getter = ClassUtils.getMethod(EntityManagerHolder.class, "getEntityManager");
        Object manager = ReflectionUtils.invokeMethod(getter, holder);
        Method delegate = ClassUtils.getMethod(getter.getReturnType(), "getDelegate");
        Object session = ReflectionUtils.invokeMethod(delegate, manager);
        boolean isHibernate = HAS_HIBERNATE && session instanceof Session;
        return !isHibernate || ((Session) session).getStatistics().getEntityCount() > 0;
    }

    /** Makes MyBatis forget the results that the transaction has read so far. */
    public static void clearMyBatisCaches() {
        for (Object holder : TransactionSynchronizationManager.getResourceMap().values()) {
            if (HAS_MYBATIS && holder instanceof SqlSessionHolder) {
                ((SqlSessionHolder) holder).getSqlSession().clearCache();
            }
        }
    }
}
