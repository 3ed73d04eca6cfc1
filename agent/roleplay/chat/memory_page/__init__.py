"""Lets a user of any chat client see what a persona would recall, pin a fact, and forget a passage, a chat or a story.

`api` has the routes, which need the grant `manage_memory`. `repetitions` finds what repeats a forgotten text.
`files` serves the page in `ui` on the browser listener.
"""
