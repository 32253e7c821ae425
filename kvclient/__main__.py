from kvclient.cli.commands import main

main()
