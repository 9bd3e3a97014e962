package ratified.flink;

import java.util.UUID;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Generates strictly increasing UUIDv7 transaction ids. The protocol orders ids by bytes, which equals their text
 * order.
 */
final class TxnIds {
    private String last = new UUID(0, 0).toString();

    /** Makes all later ids greater than {@code floor}. An empty string sets no bound. */
    void advancePast(String floor) {
        if (floor.compareTo(last) > 0) last = floor;
    }

    String next() {
        long millis = Math.max(System.currentTimeMillis(), Long.parseLong(last.substring(0, 8) + last.substring(9, 13), 16));
        String id = randomIdAt(millis);
        while (id.compareTo(last) <= 0) id = randomIdAt(++millis);
        return last = id;
    }

    private static String randomIdAt(long millis) {
        ThreadLocalRandom random = ThreadLocalRandom.current();
        return new UUID(millis << 16 | 0x7000 | random.nextInt(0x1000), random.nextLong() >>> 2 | 1L << 63).toString();
    }
}
