// Package checkback shows RocketMQ's transactional message on two job queues. Receivers get a message only if the
// sender's own database transaction commits, also if the sender dies on the way.
//
//  1. The sender puts the message into a queue of checks, with a delay. No receiver sees it there.
//  2. The sender commits its database transaction.
//  3. The sender publishes the message.
//  4. The sender cancels the check.
//
// If the sender stops before step 4, the check comes due. Its handler asks the database for the outcome, and publishes
// the message if the transaction has committed. So both may publish, and a duplicate window hides the second copy
// unless it comes over two days later.
//
// It is tempting to delay the message in its real queue, and to cancel it after a rollback. But an outage that outlasts
// the delay would then deliver a message whose transaction has never committed.
package checkback
