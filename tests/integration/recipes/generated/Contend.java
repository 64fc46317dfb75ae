import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.LocksApi;
import org.openapitools.client.api.SessionsApi;
import org.openapitools.client.model.*;

/** Two sessions contend for a lock, with a generated client. */
public class Contend {
    public static void main(String[] args) throws ApiException {
        var client = new ApiClient().setBasePath(args[0]);
        var sessions = new SessionsApi(client);
        var locks = new LocksApi(client);
        String first = sessions.openSession(new OpenSessionBody().ttl("1h"), null).getSession();
        String second = sessions.openSession(new OpenSessionBody().ttl("1h"), null).getSession();
        acquire(locks, first);
        acquire(locks, second);
        locks.releaseLock("orders", new ReleaseLock().session(first).hold(1L), null);
        acquire(locks, second);
    }

    static void acquire(LocksApi locks, String session) {
        try {
            locks.acquireLock("orders", "1h", null, new AcquireLockBody().session(session).hold(1L).poll("10ms"));
            System.out.println("granted");
        } catch (ApiException error) {
            System.out.println(error.getResponseBody().strip());
        }
    }
}
