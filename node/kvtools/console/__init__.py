"""The console behind `kvctl ui`: a web page, and the server that answers its calls with a `Client`.

`server` guards and serves the page, and `calls` lists what the page may ask.  The page is in ``static``.
"""
