import com.rabbitmq.jms.admin.RMQConnectionFactory;
import com.rabbitmq.jms.client.RMQSession;
import jakarta.jms.*;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** Uses each kind of destination, acknowledgement, transaction, selector and delay: java Jms.java URL. */
public class Jms {
    static final long PATIENCE = 30_000;
    static Connection connection;

    public static void main(String[] args) throws Exception {
        RMQConnectionFactory factory = new RMQConnectionFactory();
        factory.setUri(args[0]);
        try (Connection opened = factory.createConnection()) {
            connection = opened;
            connection.setClientID("test");
            connection.start();
            destinations();
            durableSubscription();
            acknowledgements();
            transactions();
            selectors();
            delays();
        }
        System.out.println("done");
        System.exit(0);
    }

    static void check(boolean holds, String what) {
        if (!holds) {
            throw new AssertionError(what);
        }
    }

    static Session session(int mode) throws JMSException {
        return connection.createSession(mode == Session.SESSION_TRANSACTED, mode);
    }

    /** Sends one message for each letter. */
    static void send(Session session, Destination to, String letters) throws JMSException {
        MessageProducer producer = session.createProducer(to);
        for (String letter : letters.split("")) {
            producer.send(session.createTextMessage(letter));
        }
    }

    /** Receives one message for each letter, and returns the last. */
    static Message expect(MessageConsumer consumer, String letters) throws JMSException {
        TextMessage message = null;
        for (String letter : letters.split("")) {
            message = (TextMessage) consumer.receive(PATIENCE);
            String got = message == null ? "nothing" : message.getText();
            check(got.equals(letter), "got " + got + ", want " + letter + " of " + letters);
        }
        return message;
    }

    static void destinations() throws JMSException {
        try (Session s = session(Session.AUTO_ACKNOWLEDGE)) {
            Queue queue = s.createQueue("orders");
            for (Destination d : List.of(queue, s.createTopic("news"), s.createTemporaryQueue(), s.createTemporaryTopic())) {
                try (MessageConsumer consumer = s.createConsumer(d)) {
                    send(s, d, "ab");
                    expect(consumer, "ab");
                }
            }

            send(s, queue, "cd");
            java.util.Enumeration<?> browsed = s.createBrowser(queue).getEnumeration();
            check(Collections.list(browsed).size() == 2, "a browser sees both messages");
            expect(s.createConsumer(queue), "cd");
        }
    }

    static void durableSubscription() throws JMSException {
        try (Session s = session(Session.AUTO_ACKNOWLEDGE)) {
            Topic topic = s.createTopic("prices");
            s.createDurableSubscriber(topic, "archive").close();
            send(s, topic, "ab");
            try (MessageConsumer consumer = s.createDurableSubscriber(topic, "archive")) {
                expect(consumer, "ab");
            }
            s.unsubscribe("archive");
        }
    }

    /** Each mode receives a, b and c, and acknowledges b before c. The next session gets what is left. */
    static void acknowledgements() throws JMSException {
        Map<Integer, String> left = Map.of(
                Session.AUTO_ACKNOWLEDGE, "d",
                Session.DUPS_OK_ACKNOWLEDGE, "d",
                Session.CLIENT_ACKNOWLEDGE, "cd",
                RMQSession.CLIENT_INDIVIDUAL_ACKNOWLEDGE, "acd");
        for (int mode : left.keySet()) {
            try (Session s = session(mode)) {
                Queue queue = s.createQueue("mode" + mode);
                send(s, queue, "abcd");
                MessageConsumer consumer = s.createConsumer(queue);
                expect(consumer, "ab").acknowledge();
                expect(consumer, "c");
            }
            try (Session s = session(Session.AUTO_ACKNOWLEDGE)) {
                expect(s.createConsumer(s.createQueue("mode" + mode)), left.get(mode));
            }
        }
    }

    static void transactions() throws JMSException {
        try (Session s = session(Session.SESSION_TRANSACTED)) {
            Queue queue = s.createQueue("ledger");
            MessageConsumer consumer = s.createConsumer(queue);
            send(s, queue, "x");
            s.rollback();
            send(s, queue, "ab");
            s.commit();

            expect(consumer, "a");
            s.rollback();
            check(expect(consumer, "a").getJMSRedelivered(), "a rollback redelivers");
            s.commit();
            s.rollback();
            expect(consumer, "b");
            s.commit();
        }
    }

    static void selectors() throws JMSException {
        Map<String, String> selected = Map.of(
                "colour = 'red' AND size > 2", "b",
                "NOT (size > 2)", "a",
                "colour IS NULL OR urgent", "bd",
                "colour NOT IN ('red', 'blue')", "c",
                "colour LIKE 'r!%_' ESCAPE '!'", "c",
                "colour NOT LIKE '%e_' OR colour = 'it''s \"x\"'", "c",
                "size BETWEEN 1.5 AND 2.5E10", "b",
                "-size * 2 + 1 <> -5 AND size IS NOT NULL", "ac",
                "weight / 2 <= 0.75", "d",
                "JMSPriority >= 4 AND JMSDeliveryMode = 'PERSISTENT'", "abcd");
        List<Map<String, Object>> properties = List.of(
                Map.of("colour", "red", "size", 1),
                Map.of("colour", "red", "size", (short) 3, "urgent", true),
                Map.of("colour", "r%d", "size", 1L << 40),
                Map.of("weight", 1.5f));

        try (Session s = session(Session.AUTO_ACKNOWLEDGE)) {
            Topic topic = s.createTopic("parts");
            Map<String, MessageConsumer> consumers = new HashMap<>();
            for (String selector : selected.keySet()) {
                consumers.put(selector, s.createConsumer(topic, selector));
            }
            for (int i = 0; i < properties.size(); i++) {
                Message message = s.createTextMessage("abcd".substring(i, i + 1));
                for (Map.Entry<String, Object> property : properties.get(i).entrySet()) {
                    message.setObjectProperty(property.getKey(), property.getValue());
                }
                s.createProducer(topic).send(message);
            }
            for (String selector : selected.keySet()) {
                expect(consumers.get(selector), selected.get(selector));
                check(consumers.get(selector).receiveNoWait() == null, selector + " selects no more");
            }
        }
    }

    static void delays() throws JMSException {
        try (Session s = session(Session.AUTO_ACKNOWLEDGE)) {
            for (Destination d : List.of(s.createQueue("reminders"), s.createTopic("alarms"))) {
                MessageConsumer consumer = s.createConsumer(d);
                MessageProducer producer = s.createProducer(d);
                producer.setDeliveryDelay(1500);
                long sent = System.nanoTime();
                producer.send(s.createTextMessage("a"));
                expect(consumer, "a");
                check(System.nanoTime() - sent >= 1_500_000_000L, "a delayed message is not early");
            }
        }
    }
}
