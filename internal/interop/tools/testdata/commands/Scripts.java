import java.io.*;
import java.lang.reflect.*;
import java.util.*;
import java.util.concurrent.*;

/**
 * Runs Kafka's tools one after the other in one JVM. A request is a line of words in base64: the class's simple name, standard input,
 * the arguments. An answer is the exit status, and standard output and standard error in base64.
 */
public class Scripts {
    static final List<Runnable> hooks = new CopyOnWriteArrayList<>();
    static volatile CompletableFuture<Integer> status;

    public static void main(String[] unused) throws Exception {
        var requests = new BufferedReader(new InputStreamReader(System.in));
        var answers = System.out;
        var out = new ByteArrayOutputStream();
        var err = new ByteArrayOutputStream();
        System.setOut(new PrintStream(out, true, "UTF-8"));
        System.setErr(new PrintStream(err, true, "UTF-8"));
        intercept("setShutdownHookAdder", (proxy, method, args) -> hooks.add((Runnable) args[1]));
        intercept("setExitProcedure", (proxy, method, args) -> {
            status.complete((Integer) args[0]);
            return new CompletableFuture<>().join(); // as with System.exit, no catch and no finally runs
        });
        for (String line; (line = requests.readLine()) != null; out.reset(), err.reset()) {
            var words = new ArrayList<String>();
            for (String word : line.split(" ", -1)) words.add(new String(Base64.getDecoder().decode(word), "UTF-8"));
            System.setIn(new ByteArrayInputStream(words.get(1).getBytes("UTF-8")));
            int code = run(find(words.get(0)), words.subList(2, words.size()).toArray(new String[0]));
            answers.println(code + " " + Base64.getEncoder().encodeToString(out.toByteArray()) + " " + Base64.getEncoder().encodeToString(err.toByteArray()));
        }
        Runtime.getRuntime().halt(0);
    }

    static int run(Class<?> tool, String[] args) throws Exception {
        if (tool.getName().equals("kafka.tools.ConsoleConsumer")) tool.getMethod("messageCount_$eq", int.class).invoke(null, 0);
        status = new CompletableFuture<>();
        var thread = new Thread(() -> {
            try {
                tool.getMethod("main", String[].class).invoke(null, (Object) args);
                status.complete(0);
            } catch (Exception e) {
                e.printStackTrace();
                status.complete(1);
            }
        });
        thread.setDaemon(true);
        thread.start();
        int code = status.get(2, TimeUnit.MINUTES);
        hooks.forEach(Runnable::run);
        hooks.clear();
        return code;
    }

    static void intercept(String setter, InvocationHandler handler) throws Exception {
        for (Method m : find("Exit").getMethods()) {
            if (m.getName().equals(setter)) m.invoke(null, Proxy.newProxyInstance(m.getDeclaringClass().getClassLoader(), m.getParameterTypes(), handler));
        }
    }

    /** Releases have moved their classes. */
    static Class<?> find(String name) throws ClassNotFoundException {
        String apache = "org.apache.kafka.";
        for (String place : List.of(apache + "tools", apache + "tools.reassign", apache + "tools.consumer", apache + "tools.consumer.group", apache + "common.utils.internals", apache + "common.utils", "kafka.admin")) {
            try {
                return Class.forName(place + "." + name);
            } catch (ClassNotFoundException elsewhere) {
                continue;
            }
        }
        return Class.forName("kafka.tools." + name);
    }
}
