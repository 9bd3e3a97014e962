import java.nio.charset.StandardCharsets;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.transaction.Transaction;

/** Produce URL ADMIN_URL TOPIC MESSAGES PER_COMMIT. Prints the seconds from its first transaction to its last commit. */
public class Produce {
  public static void main(String[] args) throws Exception {
    long messages = Long.parseLong(args[3]);
    long perCommit = Long.parseLong(args[4]);
    try (PulsarClient client = PulsarClient.builder().serviceUrl(args[0]).enableTransaction(true).build();
        Producer<byte[]> producer =
            client.newProducer().topic(args[2]).sendTimeout(0, TimeUnit.SECONDS).blockIfQueueFull(true).create()) {
      long start = System.nanoTime();
      for (long first = 0; first < messages; first += perCommit) {
        Transaction transaction = client.newTransaction().withTransactionTimeout(5, TimeUnit.MINUTES).build().get();
        for (long id = first; id < Math.min(first + perCommit, messages); id++) {
          String customer = "customer-" + id % 9973;
          String json = "{\"id\":" + id + ",\"customer\":\"" + customer + "\",\"address\":\"" + id % 997
              + " Main Street, Springfield\",\"cents\":" + id % 50000 + "}";
          producer.newMessage(transaction).key(customer).value(json.getBytes(StandardCharsets.UTF_8)).sendAsync();
        }
        transaction.commit().get();
      }
      System.out.println((System.nanoTime() - start) / 1e9);
    }
  }
}
