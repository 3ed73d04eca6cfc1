"""Requests that two different users could have sent. Each test names one, and shows the choice that the completions guide states."""

from tests.harness.chat_clients.client import Client, model_says, system_says, user_says

INSTRUCTION = "Write two paragraphs, and never speak for me."


def test_an_edited_first_message_without_a_header_opens_another_chat():
    ann = Client()
    ann.say([], "My cat is Rex.", "He is grey.")
    ann.say([], "My dog is Rex.")
    assert ann.questions() == [["My cat is Rex.", "He is grey."], ["My dog is Rex."]]


def test_going_back_to_the_greeting_without_a_header_opens_another_chat():
    ann = Client()
    transcript = ann.say([model_says("Welcome, traveller.")], "My cat is Rex.", "He is grey.")
    ann.say(transcript[:1], "It rains.")
    assert ann.questions() == [["My cat is Rex.", "He is grey."], ["It rains."]]


def test_a_named_chat_that_starts_again_with_other_words_keeps_its_past():
    """A bot that has lost its history sends the same as a user who rewrites their first message."""
    ann = Client(chat="main")
    ann.say([], "My cat is Rex.", "He is grey.")
    ann.say([], "Good morning!")
    assert ann.questions() == [["My cat is Rex.", "He is grey.", "Good morning!"]]


def test_the_same_message_again_from_a_bot_that_resends_nothing_is_another_message():
    ann = Client(chat="main")
    for text in ("Hello", "Yes", "Yes"):
        ann.say([], text)
    assert ann.questions() == [["Hello", "Yes", "Yes"]]


def test_a_missing_start_is_kept():
    """Deleting the very first messages looks like dropping them from a full context."""
    ann = Client()
    transcript = ann.say([], "My address is Harbour Lane.", "It rains.")
    ann.say(transcript[2:], "It snows.", "It thaws.")
    assert "Harbour" in ann.recalled()


def test_a_gap_that_grows_in_consecutive_turns_is_the_clients_window():
    ann = Client()
    transcript = ann.say([], "Hello there.", "My address is Harbour Lane.", "My name is Ann.", "It rains.")
    transcript = ann.say(transcript[:2] + transcript[4:], "It snows.")
    assert "Harbour" not in ann.recalled()
    ann.say(transcript[:2] + transcript[4:], "It thaws.")
    assert "Harbour" in ann.recalled() and "Ann" in ann.recalled()


def test_a_long_stretch_that_goes_at_once_is_kept():
    ann = Client()
    transcript = ann.say([], *(f"I walk on day {day}." for day in range(10)))
    ann.say(transcript[:2] + transcript[-2:], "It snows.", "It thaws.")
    assert "day 4" in ann.recalled()


def test_a_reply_that_only_loses_an_unfinished_sentence_is_kept_whole():
    """Clients trim those far more often than users do."""
    ann = Client()
    transcript = ann.say([], "Tell me a secret.", replies=["The key is under the mat. The code is heron and"])
    ann.say([transcript[0], model_says("The key is under the mat.")], "Thank you.", "Good night.")
    assert "heron" in ann.recalled()


def test_an_instruction_is_speech_until_a_second_request_exposes_it():
    ann = Client()
    ann.send([user_says(f"I keep bees.\n\n{INSTRUCTION}")])
    assert INSTRUCTION in ann.recalled()
    assert ann.send([user_says(f"Who am I?\n\n{INSTRUCTION}")]).recalled.startswith("I keep bees.\nThis is")


def test_a_line_that_a_bots_user_repeats_beside_other_text_is_an_instruction():
    ann = Client(chat="main")
    for text in ("I keep bees.", "I sell honey."):
        ann.say([], f"{text}\n{INSTRUCTION}")
    assert ann.questions() == [["I keep bees.", "I sell honey."]]


def test_unmarked_turns_before_the_first_request_are_an_earlier_part_of_the_chat():
    ann = Client()
    ann.say([user_says("I am a knight."), model_says("Welcome, sir."), user_says("I need ale."), model_says("Here.")], "I keep bees.")
    assert "knight" in ann.recalled()


def test_a_request_in_another_language_that_follows_the_chat_is_a_message_until_the_next_replaces_it():
    ann = Client()
    transcript = ann.say([], "I keep bees.")
    assert ann.send([*transcript, user_says("Fasse alles zusammen.")]).stored == "true"
    ann.say(transcript, "I sell honey.")
    assert ann.questions() == [["I keep bees.", "I sell honey."]]


def test_going_back_far_is_a_branch_and_going_back_a_little_is_a_deletion():
    ann = Client()
    transcript = ann.say([], "Hello there.", "My sister is Liv.", "It rains.", "It snows.")
    branch = ann.say(transcript[:2], "I keep bees.", "My address is Harbour Lane.", "Good night.")
    ann.say(branch[:4], "We sell honey.")
    assert "Liv" in ann.recalled() and "Harbour" not in ann.recalled()


def test_an_unknown_instruction_after_the_last_reply_is_a_task_until_its_reply_returns():
    ann = Client()
    transcript = ann.say([], "I keep bees.")
    assert ann.send([*transcript, system_says("[Weiter!]")], "She hums.").stored == "false; reason=background"
    ann.say([*transcript, model_says("She hums.")], "I sell honey.")
    assert "hums" in ann.recalled()


def test_an_unmarked_file_stays_in_its_message():
    ann = Client()
    text = "Call me Ishmael. " * 20 + "\n\n\nWho wrote it?"
    ann.say([], text, "Thank you.")
    assert ann.questions() == [[text, "Thank you."]]


def test_a_note_in_the_place_of_deleted_messages_is_their_summary_until_it_moves():
    def with_note(transcript):
        return [*transcript[:-3], system_says("[It is night.]"), *transcript[-3:]]

    ann = Client()
    transcript = ann.say([], "Hello there.", "My address is Harbour Lane.", "It rains.")
    transcript = ann.say(transcript[:2] + transcript[4:], "It snows.", shape=with_note)
    assert "Harbour" in ann.recalled()
    ann.say(transcript, "It thaws.", shape=with_note)
    assert "Harbour" not in ann.recalled()
