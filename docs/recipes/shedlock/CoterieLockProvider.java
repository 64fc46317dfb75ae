import java.io.IOException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.regex.Pattern;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/** Keeps the locks of ShedLock in Coterie. Each has a session whose TTL is {@code lockAtMostFor}. */
public class CoterieLockProvider implements ExtensibleLockProvider {
    private static final Pattern SESSION = Pattern.compile("\"session\":\"([^\"]+)\"");
    private static final Duration ATTEMPT = Duration.ofSeconds(2);
    private static final Duration CALL = Duration.ofSeconds(10);
    private static final long TTL_MS_MIN = 100;

    private final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private final List<String> endpoints;
    private final String accessToken;
    private volatile int current;
    private volatile String cluster;

    /** Takes base URLs such as {@code http://n1:7101}, and an access token or null. */
    public CoterieLockProvider(List<String> endpoints, String accessToken) {
        this.endpoints = List.copyOf(endpoints);
        this.accessToken = accessToken;
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration wanted) {
        var name = URLEncoder.encode("shedlock/" + wanted.getName(), StandardCharsets.UTF_8).replace("+", "%20");
        var granted = call("POST", "/v1/locks/" + name + "/acquire", ttl(wanted.getLockAtMostUntil()));
        return granted.map(body -> {
            var session = SESSION.matcher(body).results().findFirst().orElseThrow().group(1);
            return new Lock(wanted, "/v1/sessions/" + session);
        });
    }

    private final class Lock extends AbstractSimpleLock {
        private final String session;

        Lock(LockConfiguration configuration, String session) {
            super(configuration);
            this.session = session;
        }

        @Override
        protected void doUnlock() {
            var until = lockConfiguration.getLockAtLeastUntil();
            // With the shorter TTL, the lock ends by itself, even if this process does not live until then.
            if (!until.isAfter(Instant.now()) || !renew(until)) {
                call("DELETE", session, "");
            }
        }

        @Override
        protected Optional<SimpleLock> doExtend(LockConfiguration wanted) {
            return renew(wanted.getLockAtMostUntil()) ? Optional.of(new Lock(wanted, session)) : Optional.empty();
        }

        private boolean renew(Instant until) {
            return call("POST", session + "/keepalive", ttl(until)).isPresent();
        }
    }

    private static String ttl(Instant until) {
        long left = Duration.between(Instant.now(), until).toMillis() + 1;
        return "{\"ttl\": \"" + Math.max(left, TTL_MS_MIN) + "ms\"}";
    }

    /** Returns the body of a success; nothing if the lock is held by another session, revoked or lost. */
    private Optional<String> call(String method, String path, String body) {
        // With one key for all attempts, the request takes effect once.
        var request = HttpRequest.newBuilder().timeout(ATTEMPT).header("Idempotency-Key", "~" + UUID.randomUUID())
                .method(method, HttpRequest.BodyPublishers.ofString(body));
        Optional.ofNullable(accessToken).ifPresent(token -> request.header("Authorization", "Bearer " + token));
        Optional.ofNullable(cluster).ifPresent(id -> request.header("Coterie-Cluster", id));
        long deadline = System.nanoTime() + CALL.toNanos();
        String failure = "";
        try {
            for (int at = current; System.nanoTime() - deadline < 0; at = (at + 1) % endpoints.size()) {
                try {
                    request.uri(URI.create(endpoints.get(at) + path));
                    var response = http.send(request.build(), HttpResponse.BodyHandlers.ofString());
                    int status = response.statusCode();
                    failure = status + " " + response.body();
                    // A response without this header comes from a proxy.
                    var id = response.headers().firstValue("Coterie-Cluster");
                    if (id.isPresent() && status < 500 && status != 429 && !failure.contains("\"wrong_cluster\"")) {
                        current = at;
                        cluster = id.get();
                        if (status < 300) return Optional.of(response.body());
                        if (status == 409 || status == 410) return Optional.empty();
                        break;
                    }
                } catch (IOException error) {
                    failure = error.toString();
                }
                Thread.sleep(100);
            }
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new LockException(error);
        }
        throw new LockException(method + " " + path + " failed: " + failure);
    }
}
