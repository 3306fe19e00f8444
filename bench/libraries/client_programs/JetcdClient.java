import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Uses jetcd with its default settings. __init__.py describes the arguments and the output. */
public class JetcdClient {
  static void printEvent(String kind, String detail) {
    System.out.println(System.currentTimeMillis() + " " + kind + " " + detail.replaceAll("\\s+", " "));
  }

  static ByteSequence encode(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  public static void main(String[] arguments) throws Exception {
    String name = arguments[0];
    String folder = arguments[2];
    Client client = Client.builder()
        .endpoints(arguments[1].split(","))
        .sslContext(tls -> tls
            .trustManager(new File(folder, "ca.pem"))
            .keyManager(new File(folder, "client.pem"), new File(folder, "client-key.pem")))
        .build();
    long lease = client.getLeaseClient().grant(10).get().getID();
    client.getLeaseClient().keepAlive(lease, Observers.observer(response -> {}));
    PutOption withLease = PutOption.builder().withLeaseId(lease).build();
    client.getKVClient().put(encode("/lease/" + name), encode("up"), withLease).get();
    client.getWatchClient().watch(encode("/tick"), response -> {
      for (WatchEvent event : response.getEvents()) {
        printEvent("watched", event.getKeyValue().getValue().toString(UTF_8));
      }
    });
    while (true) {
      try {
        client.getKVClient().put(encode("/write/" + name), encode("value")).get(5, TimeUnit.SECONDS);
        printEvent("written", "");
      } catch (ExecutionException | TimeoutException error) {
        printEvent("failed", error.toString());
      }
      Thread.sleep(200);
    }
  }
}
