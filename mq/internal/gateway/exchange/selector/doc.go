// Package selector evaluates the message selectors of JMS on the headers of AMQP messages.
//
// RabbitMQ's JMS client parses a selector itself, and sends the syntax tree as the text of an Erlang term. So
// "colour = 'red' AND size > 2" arrives as:
//
//	{'and',{'=',{'ident',<<"colour">>},<<"red">>},{'>',{'ident',<<"size">>},2}}.
//
// Evaluation has the three truth values of SQL. A missing header is unknown, and so is most of what depends on it. As
// JMS specifies, a comparison of unlike types is false.
package selector
