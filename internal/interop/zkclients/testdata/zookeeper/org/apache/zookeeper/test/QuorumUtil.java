package org.apache.zookeeper.test;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.io.IOException;
import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.zookeeper.PortAssignment;
import org.apache.zookeeper.server.quorum.Follower;
import org.apache.zookeeper.server.quorum.Leader;
import org.apache.zookeeper.server.quorum.MultipleAddresses;
import org.apache.zookeeper.server.quorum.Observer;
import org.apache.zookeeper.server.quorum.QuorumPeer;
import org.apache.zookeeper.server.quorum.QuorumPeerConfig;
import org.apache.zookeeper.server.quorum.flexible.QuorumMaj;
import org.apache.zookeeper.server.quorum.flexible.QuorumVerifier;

/** Takes the place of the class by which Apache ZooKeeper's tests start ensembles. Each server is a process. */
public class QuorumUtil {
    public static class PeerStruct {
        public int id;
        public QuorumPeer peer;
        public File dataDir;
        public int clientPort;
        private Server server;
    }

    /** Says of a server what tests ask a QuorumPeer. */
    private static class Peer extends QuorumPeer {
        final Server server;
        int client;
        int quorum = PortAssignment.unique();
        int election = PortAssignment.unique();
        boolean localSessions;

        QuorumVerifier members;

        Peer(Server server, int client) throws IOException {
            this.server = server;
            this.client = client;
        }

        /** Sets the fields that say by being null what a server is not. */
        void look() {
            String mode = server.mode();
            leader = mode.equals("leader") ? some(Leader.class) : null;
            follower = mode.equals("follower") ? some(Follower.class) : null;
            observer = mode.equals("observer") ? some(Observer.class) : null;
        }

        private static <T> T some(Class<T> type) {
            try {
                Field f = Class.forName("sun.misc.Unsafe").getDeclaredField("theUnsafe");
                f.setAccessible(true);
                return type.cast(((sun.misc.Unsafe) f.get(null)).allocateInstance(type));
            } catch (ReflectiveOperationException e) {
                throw new AssertionError(e);
            }
        }

        @Override
        public QuorumVerifier getQuorumVerifier() {
            return members;
        }

        @Override
        public int getClientPort() {
            return client;
        }

        @Override
        public MultipleAddresses getQuorumAddress() {
            return new MultipleAddresses(new java.net.InetSocketAddress("127.0.0.1", quorum));
        }

        @Override
        public MultipleAddresses getElectionAddress() {
            return new MultipleAddresses(new java.net.InetSocketAddress("127.0.0.1", election));
        }

        @Override
        public synchronized ServerState getPeerState() {
            switch (server.mode()) {
                case "leader":
                    return ServerState.LEADING;
                case "follower":
                    return ServerState.FOLLOWING;
                case "observer":
                    return ServerState.OBSERVING;
                default:
                    return ServerState.LOOKING;
            }
        }

        @Override
        public void enableLocalSessions(boolean on) {
            localSessions = on;
        }
    }

    private static final Pattern MEMBER = Pattern.compile("server\\.(\\d+)=[^:]+:(\\d+):(\\d+):\\w+;[^:]+:(\\d+)");

    public final int N;
    public final int ALL;
    public boolean disableJMXTest;
    private final List<PeerStruct> peers = new ArrayList<>();
    private final int syncLimit;
    private boolean localSessions;
    private boolean upgrading;

    public QuorumUtil(int n) {
        this(n, 3);
    }

    public QuorumUtil(int n, int syncLimit) {
        N = n;
        ALL = 2 * n + 1;
        this.syncLimit = syncLimit;
        try {
            for (int id = 1; id <= ALL; id++) {
                PeerStruct p = new PeerStruct();
                p.id = id;
                p.dataDir = ClientBase.createTmpDir();
                p.clientPort = PortAssignment.unique();
                p.server = new Server(p.dataDir, p.clientPort);
                p.peer = new Peer(p.server, p.clientPort);
                p.peer.setMyid(id);
                peers.add(p);
            }
            Properties members = new Properties();
            peers.forEach(p -> members.setProperty("server." + p.id, line(p)));
            for (PeerStruct p : peers) {
                ((Peer) p.peer).members = new QuorumMaj(members);
            }
        } catch (IOException | QuorumPeerConfig.ConfigException e) {
            throw new RuntimeException(e);
        }
    }

    private static String line(PeerStruct p) {
        Peer o = (Peer) p.peer;
        return "127.0.0.1:" + o.quorum + ":" + o.election + ":participant;127.0.0.1:" + o.client;
    }

    /** Asks the servers where they are by now. */
    private void look() {
        for (PeerStruct p : peers) {
            Matcher m = MEMBER.matcher(Server.word("127.0.0.1", p.peer.getClientPort(), "conf"));
            boolean answered = false;
            while (m.find()) {
                Peer other = (Peer) peers.get(Integer.parseInt(m.group(1)) - 1).peer;
                other.quorum = Integer.parseInt(m.group(2));
                other.election = Integer.parseInt(m.group(3));
                other.client = Integer.parseInt(m.group(4));
                other.server.port = other.client;
                answered = true;
            }
            if (answered) {
                return;
            }
        }
    }

    public PeerStruct getPeer(int id) {
        look();
        PeerStruct p = peers.get(id - 1);
        ((Peer) p.peer).look();
        return p;
    }

    public void enableLocalSession(boolean on) {
        localSessions = on;
    }

    void enableLocalSessionsUpgrading(boolean on) {
        upgrading = on;
    }

    public void startAll() throws IOException {
        startFirst(ALL);
    }

    public void startQuorum() throws IOException {
        startFirst(N + 1);
    }

    private void startFirst(int count) throws IOException {
        shutdownAll();
        for (int id = 1; id <= count; id++) {
            start(id);
        }
        peers.subList(0, count).forEach(p -> p.server.awaitUp());
    }

    public void start(int id) throws IOException {
        PeerStruct p = peers.get(id - 1);
        p.server.stop();
        List<String> lines = new ArrayList<>(List.of("tickTime=2000", "initLimit=3", "syncLimit=" + syncLimit));
        lines.add("localSessionsEnabled=" + (localSessions || ((Peer) p.peer).localSessions));
        lines.add("localSessionsUpgradingEnabled=" + upgrading);
        lines.add("reconfigEnabled=" + QuorumPeerConfig.isReconfigEnabled());
        for (PeerStruct other : peers) {
            lines.add("server." + other.id + "=" + line(other));
        }
        java.nio.file.Files.writeString(new File(p.dataDir, "myid").toPath(), id + "\n");
        p.server.start(lines);
    }

    public void restart(int id) throws IOException {
        start(id);
        peers.get(id - 1).server.awaitUp();
    }

    public void startThenShutdown(int id) throws IOException {
        restart(id);
        shutdown(id);
    }

    public void shutdown(int id) {
        peers.get(id - 1).server.stop();
    }

    public void shutdownAll() {
        peers.forEach(p -> p.server.stop());
    }

    public void tearDown() {
        shutdownAll();
        peers.forEach(p -> ClientBase.recursiveDelete(p.dataDir));
    }

    public String getConnString() {
        return peers.stream().map(p -> "127.0.0.1:" + p.clientPort).collect(Collectors.joining(","));
    }

    public String getConnectString(QuorumPeer peer) {
        return "127.0.0.1:" + peer.getClientPort();
    }

    public String getConnectionStringForServer(int id) {
        return "127.0.0.1:" + peers.get(id - 1).clientPort;
    }

    public boolean allPeersAreConnected() {
        return peers.stream().noneMatch(p -> p.peer.getPeerState() == QuorumPeer.ServerState.LOOKING);
    }

    private IntStream leaders() {
        return IntStream.rangeClosed(1, ALL).filter(id -> peers.get(id - 1).server.mode().equals("leader"));
    }

    public boolean leaderExists() {
        return leaders().findAny().isPresent();
    }

    public int getLeaderServer() {
        int id = leaders().findFirst().orElse(0);
        assertTrue(id > 0, "Leader server not found.");
        return id;
    }

    public QuorumPeer getLeaderQuorumPeer() {
        return getPeer(getLeaderServer()).peer;
    }

    public List<QuorumPeer> getFollowerQuorumPeers() {
        return peers.stream().filter(p -> !p.server.mode().equals("leader")).map(p -> p.peer).collect(Collectors.toList());
    }
}
