package kafka.utils;

/** Takes the place of a class of the brokers' own tests, which the share consumer's tests call to clean up after brokers in their JVM. */
public final class TestUtils {
    private TestUtils() {}

    public static void clearYammerMetrics() {}
}
