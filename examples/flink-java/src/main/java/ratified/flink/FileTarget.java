package ratified.flink;

import java.io.BufferedOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.channels.Channels;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.util.List;
import java.util.stream.Stream;
import java.util.zip.CRC32;
import java.util.zip.CheckedInputStream;
import java.util.zip.CheckedOutputStream;
import org.apache.flink.api.common.serialization.Encoder;

/**
 * Writes one file for each transaction, and publishes it with a rename.
 *
 * <p>The published file is also the proof of that commit. Readers must copy it, and leave it in place for as long as a
 * job can be restored from the checkpoint that wrote it.
 *
 * @param root an existing directory on a POSIX file system that all TaskManagers share; unpublished files are in its
 * subdirectory {@code .staged}
 * @param encoder writes a row, including its separator
 */
public record FileTarget<T>(String root, Encoder<T> encoder) implements Target<T> {

    private Path directory(String client) { return Path.of(root, ".staged", client); }
    private Path staged(String client, String txnId) { return directory(client).resolve(txnId); }
    private Path visible(String client, String txnId) { return Path.of(root, client + "-" + txnId); }

    @Override public Staged<T> stage(String client, String txnId) throws IOException {
        if (!Files.isDirectory(directory(client))) {
            // Never create the root. If it is missing, the shared file system is not mounted, and other hosts would not
            // see the rows.
            if (!Files.isDirectory(Path.of(root))) throw new IOException(root + " is not a directory on this TaskManager; create or mount it");
            Files.createDirectories(directory(client));
            sync(directory(client).getParent());
            sync(Path.of(root));
        }
        FileChannel file = FileChannel.open(staged(client, txnId), StandardOpenOption.CREATE_NEW, StandardOpenOption.WRITE);
        CRC32 crc32 = new CRC32();
        OutputStream out = new BufferedOutputStream(new CheckedOutputStream(Channels.newOutputStream(file), crc32));
        return new Staged<>() {
            @Override public void write(T row) throws IOException { encoder.encode(row, out); }

            @Override public String seal() throws IOException {
                out.flush();
                String seal = file.size() + " " + crc32.getValue();
                file.force(true);
                file.close();
                sync(directory(client));
                return seal;
            }

            @Override public void close() throws IOException { file.close(); }
        };
    }

    @Override public boolean isVisible(Handle handle) throws IOException {
        return matchesSeal(visible(handle.client(), handle.txnId()), handle.seal());
    }

    @Override public void show(Handle handle) throws IOException {
        Path staged = staged(handle.client(), handle.txnId());
        Path visible = visible(handle.client(), handle.txnId());
        if (!isVisible(handle)) {
            boolean isStaged = matchesSeal(staged, handle.seal());
            try {
                if (isStaged) Files.move(staged, visible, StandardCopyOption.ATOMIC_MOVE);
            } catch (NoSuchFileException e) {
                isStaged = false;
            }
            // Another process may have published the file in the meantime.
            if (!isStaged && !isVisible(handle)) {
                throw new StopJob("staged file " + staged + " is missing or changed, and was not published as " + visible
                        + "; restore the file, then restore the newest checkpoint");
            }
        }
        sync(Path.of(root));
    }

    /** Returns whether the file exists, and has the length and the checksum that the seal records. */
    private static boolean matchesSeal(Path path, String seal) throws IOException {
        CRC32 crc32 = new CRC32();
        try (CheckedInputStream in = new CheckedInputStream(Files.newInputStream(path), crc32)) {
            return (in.transferTo(OutputStream.nullOutputStream()) + " " + crc32.getValue()).equals(seal);
        } catch (NoSuchFileException e) {
            return false;
        }
    }

    @Override public void remove(String client, String txnId) throws IOException { Files.deleteIfExists(staged(client, txnId)); }

    @Override public List<String> staged(String client) throws IOException {
        if (!Files.isDirectory(directory(client))) return List.of();
        try (Stream<Path> files = Files.list(directory(client))) {
            return files.map(file -> file.getFileName().toString()).toList();
        }
    }

    private static void sync(Path directory) throws IOException {
        try (FileChannel opened = FileChannel.open(directory, StandardOpenOption.READ)) {
            opened.force(true);
        }
    }
}
