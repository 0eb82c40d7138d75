import java.net.InetAddress;
import java.util.concurrent.*;
import org.apache.curator.framework.*;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.server.quorum.flexible.QuorumMaj;

/** Curator with its defaults, against each argument: the configuration parses, and each address in it serves. */
public class Tracker {
  static CuratorFramework connect(String servers, BlockingQueue<Throwable> errors) throws Exception {
    CuratorFramework c = CuratorFrameworkFactory.newClient(servers, new RetryNTimes(5, 100));
    c.getUnhandledErrorListenable().addListener((message, e) -> errors.add(e)); // Flink ends its process here
    c.start();
    if (!c.blockUntilConnected(30, TimeUnit.SECONDS)) throw new Exception("not connected to " + servers);
    return c;
  }

  public static void main(String[] args) throws Exception {
    BlockingQueue<Throwable> errors = new LinkedBlockingQueue<>();
    for (String servers : args) {
      try (CuratorFramework c = connect(servers, errors)) {
        java.util.Properties lines = new java.util.Properties();
        lines.load(new java.io.ByteArrayInputStream(c.getConfig().forEnsemble()));
        if (lines.isEmpty()) throw new Exception("no configuration at " + servers);
        for (var server : new QuorumMaj(lines).getAllMembers().values()) {
          InetAddress.getByName(server.addr.getOne().getHostString());
          if (server.clientAddr == null) continue;
          try (CuratorFramework one = connect(server.clientAddr.getHostString() + ":" + server.clientAddr.getPort(), errors)) {
            one.checkExists().forPath("/");
          }
        }
        CountDownLatch behindTracker = new CountDownLatch(1); // callbacks run in order
        c.checkExists().inBackground((client, event) -> behindTracker.countDown()).forPath("/");
        behindTracker.await();
        try (CuratorFramework again = connect(c.getZookeeperClient().getCurrentConnectionString(), errors)) {
          again.checkExists().forPath("/");
        }
      }
      if (!errors.isEmpty()) throw new Exception("at " + servers, errors.peek());
    }
    System.out.println("done");
  }
}
