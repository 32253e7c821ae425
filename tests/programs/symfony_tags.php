<?php
// Symfony's RedisTagAwareAdapter, which finds the values of a tag in a set without a TTL. The arguments are a URL and a
// namespace. This prints how many prices were cached before their tag was invalidated, and how many afterwards.

require 'Symfony/Component/Cache/autoload.php';

use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

$cache = new RedisTagAwareAdapter(RedisTagAwareAdapter::createConnection($argv[1]), $argv[2]);
$keys = array_map(fn ($number) => "price.$number", range(1, 100));
$hits = fn () => count(array_filter(iterator_to_array($cache->getItems($keys)), fn ($item) => $item->isHit()));

foreach ($keys as $key) {
    $cache->save($cache->getItem($key)->set(10)->tag('prices'));
}
for ($number = 0; $number < 1000; ++$number) {
    $cache->save($cache->getItem("page.$number")->set(random_bytes(10000))->expiresAfter(3600));
    if (0 === $number % 20) {
        $hits();
    }
}
$before = $hits();
$cache->invalidateTags(['prices']);
printf("%d %d\n", $before, $hits());
