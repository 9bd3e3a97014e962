package ratified.flink;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import org.apache.flink.core.io.SimpleVersionedSerializer;

/**
 * The sink's committable: everything that another process needs to finish a transaction. Flink stores it in
 * checkpoints.
 *
 * @param seal the result of {@link Target.Staged#seal}, which identifies the staged data
 */
public record Handle(String client, String txnId, String seal) {

    static final SimpleVersionedSerializer<Handle> SERIALIZER = new SimpleVersionedSerializer<>() {
        @Override public int getVersion() { return 1; }

        @Override public byte[] serialize(Handle handle) throws IOException {
            ByteArrayOutputStream bytes = new ByteArrayOutputStream();
            DataOutputStream out = new DataOutputStream(bytes);
            out.writeUTF(handle.client);
            out.writeUTF(handle.txnId);
            out.writeUTF(handle.seal);
            return bytes.toByteArray();
        }

        @Override public Handle deserialize(int version, byte[] bytes) throws IOException {
            if (version != 1) throw new IOException("a handle of version " + version + " was written by a newer sink");
            DataInputStream in = new DataInputStream(new ByteArrayInputStream(bytes));
            return new Handle(in.readUTF(), in.readUTF(), in.readUTF());
        }
    };
}
