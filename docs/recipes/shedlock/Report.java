import java.time.Duration;
import java.time.Instant;
import java.util.List;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;

/** Writes a report every two seconds, in only one of its replicas. */
public class Report {
    public static void main(String[] arguments) throws InterruptedException {
        var endpoints = List.of(System.getenv("COTERIE_ENDPOINTS").split(","));
        var provider = new CoterieLockProvider(endpoints, System.getenv("COTERIE_ACCESS_TOKEN"));
        var executor = new DefaultLockingTaskExecutor(provider);
        while (true) {
            var tick = Instant.ofEpochSecond(Instant.now().getEpochSecond() / 2 * 2 + 2);
            Thread.sleep(Math.max(0, Duration.between(Instant.now(), tick).toMillis()));
            var lock = new LockConfiguration(tick, "report", Duration.ofSeconds(5), Duration.ofMillis(1500));
            executor.executeWithLock((Runnable) () -> System.out.println("report of " + tick), lock);
        }
    }
}
