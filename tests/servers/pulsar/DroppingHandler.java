import io.netty.util.HashedWheelTimer;
import java.lang.reflect.Field;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.pulsar.PulsarStandalone;
import org.apache.pulsar.broker.PulsarService;
import org.apache.pulsar.broker.transaction.buffer.impl.TransactionBufferClientImpl;
import org.apache.pulsar.broker.transaction.buffer.impl.TransactionBufferHandlerImpl;
import org.apache.pulsar.client.api.PulsarClientException.BrokerMetadataException;
import org.apache.pulsar.client.impl.ClientCnx;
import org.apache.pulsar.common.util.FutureUtil;

/** Fails a coordinator's next lookup of a chosen partition, as an unloading bundle does. The broker's own code handles that. */
class DroppingHandler extends TransactionBufferHandlerImpl {
  static final Set<String> ARMED = ConcurrentHashMap.newKeySet();
  /** Counts such failures for each partition, whether or not a test has asked for them. */
  static final Map<String, Integer> DROPPED = new ConcurrentHashMap<>();

  private DroppingHandler(PulsarService broker) throws Exception {
    super(
        broker,
        new HashedWheelTimer(),
        broker.getConfig().getTransactionBufferClientMaxConcurrentRequests(),
        broker.getConfig().getTransactionBufferClientOperationTimeoutInMills());
  }

  static void install(PulsarStandalone standalone) throws Exception {
    PulsarService broker = (PulsarService) field(PulsarStandalone.class, "broker").get(standalone);
    if (broker.getTransactionBufferClient() != null) {
      field(TransactionBufferClientImpl.class, "tbHandler").set(broker.getTransactionBufferClient(), new DroppingHandler(broker));
    }
  }

  private static Field field(Class<?> owner, String name) throws Exception {
    Field field = owner.getDeclaredField(name);
    field.setAccessible(true);
    return field;
  }

  @Override
  public CompletableFuture<ClientCnx> getClientCnx(String topic) {
    CompletableFuture<ClientCnx> connection =
        ARMED.remove(topic) ? CompletableFuture.failedFuture(new BrokerMetadataException("failed by a test")) : super.getClientCnx(topic);
    return connection.whenComplete(
        (ignored, error) -> {
          if (error != null && FutureUtil.unwrapCompletionException(error) instanceof BrokerMetadataException) {
            DROPPED.merge(topic, 1, Integer::sum);
          }
        });
  }
}
