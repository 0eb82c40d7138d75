// Package gocloud is a driver for gocloud.dev/pubsub over vivarium's job queues. Code that is written for SQS, Service
// Bus or Pub/Sub through Go CDK then runs inside a test's process, or on any other address of [mq.Open].
//
//	vivarium://orders                       a topic, or its default subscription
//	vivarium://orders?subscription=billing  a further subscription, which gets every message too
//	vivarium://orders?create=false          fail with NotFound if the topic is missing, instead of creating it
//
// Importing the package registers the scheme, for the broker or cluster that the variable VIVARIUM_ADDRESS names. Its
// client stays open until the process exits. To give each test its own broker, or to shut down gracefully, use a
// [URLOpener]. Shut subscriptions down before their client, which waits for the messages that Go CDK has fetched ahead.
//
// A subscription is an [mq.EventQueue], named "orders" or "orders--billing". A message is redelivered after a Nack,
// with a growing wait, or when its subscription closes without an Ack. The topic keeps a message for its retention, and
// until all its subscriptions have finished it. A new subscription begins with the oldest message that is left.
//
// As converts a topic and a subscription to *mq.Queue, a message to *mq.Message, and an error as errors.As does.
package gocloud
