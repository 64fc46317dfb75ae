import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Scanner;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/** Runs lines such as "lock 600 60", with lockAtMostFor and lockAtLeastFor in seconds, and prints the results. */
public class LockShell {
    public static void main(String[] arguments) {
        var provider = new CoterieLockProvider(List.of(arguments[0].split(",")), null);
        SimpleLock held = null;
        for (var in = new Scanner(System.in); in.hasNext(); ) {
            var verb = in.next();
            var most = Duration.ofSeconds(in.nextInt());
            var least = Duration.ofSeconds(in.nextInt());
            try {
                if (verb.equals("unlock")) {
                    held.unlock();
                    System.out.println("done");
                    continue;
                }
                var wanted = new LockConfiguration(Instant.now(), arguments[1], most, least);
                var got = verb.equals("lock") ? provider.lock(wanted) : held.extend(most, least);
                held = got.orElse(held);
                System.out.println(got.isPresent() ? "done" : "refused");
            } catch (LockException error) {
                System.out.println(error.getMessage());
            }
        }
    }
}
