package org.apache.zookeeper.test;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.File;
import java.io.IOException;
import java.net.ProtocolException;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeoutException;
import org.apache.zookeeper.PortAssignment;
import org.apache.zookeeper.TestableZooKeeper;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZKTestCase;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.client.ZKClientConfig;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Takes the place of the class that Apache ZooKeeper's tests of clients extend. Each test gets a
 * process of the command that the property "server" names, with a directory of its own; what a test
 * sets as system properties stands in the server's configuration.
 */
public abstract class ClientBase extends ZKTestCase {
    protected static final Logger LOG = LoggerFactory.getLogger(ClientBase.class);
    public static int CONNECTION_TIMEOUT = 30000;

    protected String hostPort = "127.0.0.1:" + PortAssignment.unique();
    protected int maxCnxns = 0;
    protected ServerCnxnFactory serverFactory; // there is none: tests that look inside a server fail
    protected File tmpDir;
    protected boolean exceptionOnFailedConnect;
    private Server server;
    private List<ZooKeeper> clients;

    public static class CountdownWatcher implements Watcher {
        volatile boolean connected;
        volatile boolean readOnlyConnected;

        public synchronized void reset() {
            connected = readOnlyConnected = false;
        }

        @Override
        public synchronized void process(WatchedEvent event) {
            readOnlyConnected = event.getState() == Event.KeeperState.ConnectedReadOnly;
            connected = readOnlyConnected || event.getState() == Event.KeeperState.SyncConnected;
            notifyAll();
        }

        public synchronized boolean isConnected() {
            return connected;
        }

        private interface State {
            boolean reached();
        }

        private synchronized void await(State state, long millis) throws InterruptedException, TimeoutException {
            long end = System.nanoTime() + millis * 1_000_000;
            while (!state.reached()) {
                long left = (end - System.nanoTime()) / 1_000_000;
                if (left <= 0) {
                    throw new TimeoutException("connected: " + connected + ", read-only: " + readOnlyConnected);
                }
                wait(left);
            }
        }

        public void waitForConnected(long millis) throws InterruptedException, TimeoutException {
            await(() -> connected, millis);
        }

        public void waitForSyncConnected(long millis) throws InterruptedException, TimeoutException {
            await(() -> connected && !readOnlyConnected, millis);
        }

        public void waitForReadOnlyConnected(long millis) throws InterruptedException, TimeoutException {
            await(() -> readOnlyConnected, millis);
        }

        public void waitForDisconnected(long millis) throws InterruptedException, TimeoutException {
            await(() -> !connected, millis);
        }
    }

    @BeforeEach
    public void setUp() throws Exception {
        setUpWithServerId(1);
    }

    protected void setUpWithServerId(int id) throws Exception {
        setupCustomizedEnv();
        setUpAll();
        tmpDir = createTmpDir();
        startServer();
    }

    protected void setUpAll() throws Exception {
        clients = new ArrayList<>();
    }

    public void setupCustomizedEnv() {
    }

    public void cleanUpCustomizedEnv() {
    }

    @AfterEach
    public void tearDown() throws Exception {
        tearDownAll();
        stopServer();
        recursiveDelete(tmpDir);
        cleanUpCustomizedEnv();
    }

    protected void tearDownAll() throws Exception {
        List<ZooKeeper> open;
        synchronized (this) {
            open = clients;
            clients = null;
        }
        for (ZooKeeper zk : open) {
            zk.close();
        }
    }

    protected void startServer() throws Exception {
        server = new Server(tmpDir, Integer.parseInt(hostPort.substring(hostPort.lastIndexOf(':') + 1)));
        server.start(List.of("tickTime=3000", "maxClientCnxns=" + maxCnxns));
        server.awaitUp();
    }

    protected void stopServer() throws Exception {
        if (server != null) {
            server.stop();
        }
    }

    protected TestableZooKeeper createClient() throws IOException, InterruptedException {
        return createClient(hostPort);
    }

    protected TestableZooKeeper createClient(String servers) throws IOException, InterruptedException {
        return createClient(new CountdownWatcher(), servers);
    }

    protected TestableZooKeeper createClient(CountdownWatcher watcher) throws IOException, InterruptedException {
        return createClient(watcher, hostPort);
    }

    protected TestableZooKeeper createClient(String servers, int timeout) throws IOException, InterruptedException {
        return createClient(new CountdownWatcher(), servers, timeout);
    }

    protected TestableZooKeeper createClient(CountdownWatcher watcher, String servers) throws IOException, InterruptedException {
        return createClient(watcher, servers, CONNECTION_TIMEOUT);
    }

    protected TestableZooKeeper createClient(CountdownWatcher watcher, String servers, int timeout) throws IOException, InterruptedException {
        watcher.reset();
        TestableZooKeeper zk = new TestableZooKeeper(servers, timeout, watcher);
        try {
            watcher.waitForConnected(timeout);
        } catch (TimeoutException e) {
            if (exceptionOnFailedConnect) {
                throw new ProtocolException("Unable to connect to server");
            }
            fail("Unable to connect to server");
        }
        synchronized (this) {
            clients.add(zk);
        }
        return zk;
    }

    public static ZooKeeper createZKClient(String servers) throws Exception {
        return createZKClient(servers, CONNECTION_TIMEOUT);
    }

    public static ZooKeeper createZKClient(String servers, int timeout) throws IOException {
        return createZKClient(servers, timeout, CONNECTION_TIMEOUT);
    }

    public static ZooKeeper createZKClient(String servers, int timeout, long wait) throws IOException {
        return createZKClient(servers, timeout, wait, new ZKClientConfig());
    }

    public static ZooKeeper createZKClient(String servers, int timeout, long wait, ZKClientConfig config) throws IOException {
        CountdownWatcher watcher = new CountdownWatcher();
        ZooKeeper zk = new ZooKeeper(servers, timeout, watcher, config);
        try {
            watcher.waitForConnected(wait);
        } catch (InterruptedException | TimeoutException e) {
            fail("ZooKeeper client can not connect to " + servers);
        }
        return zk;
    }

    protected static String getHexSessionId(long session) {
        return "0x" + Long.toHexString(session);
    }

    static void verifyThreadTerminated(Thread thread, long millis) throws InterruptedException {
        thread.join(millis);
        assertFalse(thread.isAlive(), "thread " + thread.getName());
    }

    public static class HostPort {
        String host;
        int port;

        public HostPort(String host, int port) {
            this.host = host;
            this.port = port;
        }
    }

    public static List<HostPort> parseHostPortList(String servers) {
        List<HostPort> list = new ArrayList<>();
        for (String s : servers.split(",")) {
            int colon = s.lastIndexOf(':');
            list.add(new HostPort(s.substring(0, colon), Integer.parseInt(s.substring(colon + 1))));
        }
        return list;
    }

    private static boolean isUp(String servers) {
        HostPort first = parseHostPortList(servers).get(0);
        String answer = Server.word(first.host, first.port, "srvr");
        return answer.startsWith("Zookeeper version:") && !answer.contains("read-only");
    }

    public static boolean waitForServerUp(String servers, long millis) {
        return waitFor(servers, millis, true);
    }

    public static boolean waitForServerDown(String servers, long millis) {
        return waitFor(servers, millis, false);
    }

    private static boolean waitFor(String servers, long millis, boolean up) {
        for (long end = System.nanoTime() + millis * 1_000_000; System.nanoTime() < end;) {
            if (isUp(servers) == up) {
                return true;
            }
            try {
                Thread.sleep(10);
            } catch (InterruptedException e) {
                return false;
            }
        }
        return false;
    }

    public static File createTmpDir() throws IOException {
        testBaseDir.mkdirs();
        return Files.createTempDirectory(testBaseDir.toPath(), "test").toFile();
    }

    public static boolean recursiveDelete(File dir) {
        return TestUtils.deleteFileRecursively(dir, true);
    }
}
