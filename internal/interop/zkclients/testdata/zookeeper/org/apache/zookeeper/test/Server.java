package org.apache.zookeeper.test;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.io.IOException;
import java.io.PrintWriter;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.zookeeper.client.FourLetterWordMain;

/** A process of the command that the property "server" names. */
public final class Server {
    private static volatile int newest; // port of the one that was started last

    private final File dir;
    int port;
    private Process process;

    Server(File dir, int port) {
        this.dir = dir;
        this.port = port;
    }

    /** Starts it with lines of a configuration, and with what the tests have set as system properties. */
    void start(List<String> lines) throws IOException {
        File config = new File(dir, "zoo.cfg");
        try (PrintWriter out = new PrintWriter(config, "UTF-8")) {
            out.println("dataDir=" + dir);
            out.println("clientPortAddress=127.0.0.1");
            out.println("clientPort=" + port);
            lines.forEach(out::println);
            for (String key : System.getProperties().stringPropertyNames()) {
                if (key.startsWith("zookeeper.") || key.startsWith("jute.") || key.equals("readonlymode.enabled") || key.equals("java.security.auth.login.config")) {
                    out.println(key + "=" + System.getProperty(key));
                }
            }
        }
        List<String> command = new ArrayList<>(List.of(System.getProperty("server"), "zk", "-config", config.toString()));
        if (!new File(dir, "vivarium").exists()) {
            command.add("-new");
        }
        ProcessBuilder.Redirect log = ProcessBuilder.Redirect.appendTo(new File(System.getProperty("server.log")));
        process = new ProcessBuilder(command).redirectOutput(log).redirectError(log).start();
        newest = port;
    }

    void stop() {
        if (process == null) {
            return;
        }
        process.destroy();
        try {
            process.waitFor();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        process = null;
    }

    void awaitUp() {
        assertTrue(ClientBase.waitForServerUp("127.0.0.1:" + port, ClientBase.CONNECTION_TIMEOUT), "waiting for server up");
        // Apache's client takes 100 ms to clean up a lost connection, and then fails the requests made meanwhile. Its
        // tests count on a restart that takes longer than that.
        for (Thread client : Thread.getAllStackTraces().keySet()) {
            while (cleansUp(client)) {
                Thread.yield();
            }
        }
    }

    private static boolean cleansUp(Thread thread) {
        return Arrays.stream(thread.getStackTrace())
            .anyMatch(call -> call.getClassName().endsWith("ClientCnxn$SendThread") && call.getMethodName().equals("cleanup"));
    }

    /** What srvr says after "Mode: ", or nothing. */
    String mode() {
        String answer = word("127.0.0.1", port, "srvr");
        int at = answer.indexOf("Mode: ");
        return at < 0 ? "" : answer.substring(at + 6).lines().findFirst().get();
    }

    static String word(String host, int port, String word) {
        try {
            return FourLetterWordMain.send4LetterWord(host, port, word);
        } catch (Exception e) {
            return "";
        }
    }

    public static String metrics() {
        return word("127.0.0.1", newest, "mntr");
    }
}
