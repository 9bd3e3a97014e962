import java.io.File;
import java.net.InetSocketAddress;
import java.util.Arrays;
import org.apache.pulsar.PulsarBrokerStarter;
import org.apache.pulsar.PulsarStandaloneStarter;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.zookeeper.server.ZooKeeperServer;

/**
 * Starts a broker: Launcher TOOL_PORT ZOOKEEPER_PORT URL ADMIN_URL standalone|broker ARGUMENTS...
 *
 * <p>The tool's port opens once the broker runs. A ZooKeeper port other than 0 starts that server too.
 */
public class Launcher {
  public static void main(String[] args) throws Exception {
    try {
      int zookeeper = Integer.parseInt(args[1]);
      if (zookeeper != 0) {
        File dir = new File("zookeeper");
        ServerCnxnFactory.createFactory(new InetSocketAddress("127.0.0.1", zookeeper), 100)
            .startup(new ZooKeeperServer(dir, dir, 3000));
      }
      String[] rest = Arrays.copyOfRange(args, 5, args.length);
      if (args[4].equals("standalone")) {
        PulsarStandaloneStarter standalone = new PulsarStandaloneStarter(rest);
        standalone.start();
        DroppingHandler.install(standalone);
        // A standalone broker tells clients to reach every other broker through itself, although it is no proxy.
        standalone.getConfig().setRunningStandalone(zookeeper == 0);
      } else {
        // This one returns only when the broker stops.
        new Thread(() -> startBroker(rest)).start();
      }
      new Tool(args[2], args[3]).serve(Integer.parseInt(args[0]));
    } catch (Throwable error) {
      fail(error);
    }
  }

  private static void startBroker(String[] args) {
    try {
      PulsarBrokerStarter.main(args);
    } catch (Throwable error) {
      fail(error);
    }
  }

  private static void fail(Throwable error) {
    error.printStackTrace();
    Runtime.getRuntime().halt(1);
  }
}
