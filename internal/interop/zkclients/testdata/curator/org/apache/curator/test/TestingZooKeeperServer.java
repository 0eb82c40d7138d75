package org.apache.curator.test;

import java.io.Closeable;
import java.io.File;
import java.io.IOException;
import java.io.OutputStream;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Properties;
import org.apache.zookeeper.server.quorum.QuorumPeerConfig;

/**
 * Takes the place of the class by which Apache Curator's tests start a server in their JVM: a
 * process of the command that the property "server" names, with the zoo.cfg that Curator writes.
 */
public class TestingZooKeeperServer implements Closeable {
    private final QuorumConfigBuilder builder;
    private final int index;
    private int port;
    private Process process;
    private boolean closed;

    public TestingZooKeeperServer(QuorumConfigBuilder builder) {
        this(builder, 0);
    }

    public TestingZooKeeperServer(QuorumConfigBuilder builder, int index) {
        this.builder = builder;
        this.index = index;
        port = builder.getInstanceSpec(index).getPort();
        if (port <= 0) { // whichever is free
            port = InstanceSpec.getRandomPort();
        }
    }

    /** There is none in this JVM. */
    ZooKeeperMainFace getMain() {
        return null;
    }

    public Collection<InstanceSpec> getInstanceSpecs() {
        return builder.getInstanceSpecs();
    }

    public InstanceSpec getInstanceSpec() {
        return builder.getInstanceSpec(index);
    }

    public int getLocalPort() {
        return port;
    }

    public synchronized void start() throws Exception {
        if (process != null || closed) {
            return;
        }
        Properties properties = builder.buildConfigProperties(index, port);
        File dir = new File(properties.getProperty("dataDir"));
        dir.mkdirs();
        if (builder.size() > 1) {
            Files.writeString(new File(dir, "myid").toPath(), getInstanceSpec().getServerId() + "\n");
        }
        for (String key : System.getProperties().stringPropertyNames()) {
            if (key.startsWith("zookeeper.") || key.startsWith("znode.") || key.equals("readonlymode.enabled")) {
                properties.setProperty(key, System.getProperty(key));
            }
        }
        if (QuorumPeerConfig.isReconfigEnabled()) {
            properties.setProperty("reconfigEnabled", "true");
        }
        File config = new File(dir, "zoo.cfg");
        try (OutputStream out = Files.newOutputStream(config.toPath())) {
            properties.store(out, null);
        }
        List<String> command = new ArrayList<>(List.of(System.getProperty("server"), "zk", "-allow-insecure", "-config", config.toString()));
        if (!new File(dir, "vivarium").exists()) {
            command.add("-new");
        }
        ProcessBuilder.Redirect log = ProcessBuilder.Redirect.appendTo(new File(System.getProperty("server.log")));
        process = new ProcessBuilder(command).redirectOutput(log).redirectError(log).start();
        for (long end = System.nanoTime() + 10_000_000_000L; System.nanoTime() < end && process.isAlive(); Thread.sleep(5)) {
            try (Socket s = new Socket()) {
                s.connect(new InetSocketAddress("127.0.0.1", port));
                return;
            } catch (IOException e) {
                continue;
            }
        }
        throw new IOException("the server does not listen on port " + port);
    }

    /** Ends it without a word. */
    public synchronized void kill() {
        if (process != null) {
            process.destroyForcibly();
            await();
        }
    }

    public synchronized void stop() throws IOException {
        if (process != null) {
            process.destroy();
            await();
        }
    }

    private void await() {
        try {
            process.waitFor();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        process = null;
    }

    public synchronized void restart() throws Exception {
        stop();
        start();
    }

    @Override
    public synchronized void close() throws IOException {
        stop();
        closed = true;
        InstanceSpec spec = getInstanceSpec();
        if (spec.deleteDataDirectoryOnClose()) {
            DirectoryUtils.deleteRecursively(spec.getDataDirectory());
        }
    }
}
