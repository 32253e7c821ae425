<?php
// The Sentinel mode of Predis. test_sentinel_clients.py describes the arguments and the output.

error_reporting(E_ALL & ~E_DEPRECATED);
require 'Predis/autoload.php';

$nodes = json_decode($argv[1]);

function connect(array $nodes): Predis\Client
{
    $sentinels = array_map(fn ($node) => "tcp://$node[0]:$node[1]?read_write_timeout=3", $nodes);
    $options = ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => ['read_write_timeout' => 5]];
    return new Predis\Client($sentinels, $options);
}

$master = connect($nodes);
$replica = connect($nodes); // A client uses a replica until its first write.
while (true) {
    try {
        printf("count %d %d\n", $master->incr('counter'), $replica->get('counter'));
    } catch (Predis\Response\ServerException $error) {
        echo "error {$error->getMessage()}\n";
        $master = connect($nodes);
        $replica = connect($nodes);
    }
}
